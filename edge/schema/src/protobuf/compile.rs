//! Links a Protobuf schema with its imports, which are references or bundled files.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost_reflect::prost::Message as _;
use prost_reflect::prost_types::FileDescriptorProto;
use prost_reflect::{DescriptorPool, ReflectMessage as _};

use super::{Schema, descriptor, text};
use crate::limits::Memory;
use crate::{Result, Source, invalid};

/// The files that clients import without registering them, apart from those that `prost-reflect` has.
const BUNDLED: &str = include_str!("bundled.txt");
const BUNDLED_SEPARATOR: &str = "\n// file: ";
const EDITIONS: &str = "Protobuf editions are not supported, only proto2 and proto3";

pub(crate) fn compile(source: &Source, memory: &mut Memory) -> Result<Schema> {
    let mut linker = Linker {
        source,
        pool: DescriptorPool::new(),
        exports: BTreeMap::new(),
        syntax: Memory::default(),
        memory,
    };
    let root = parse(&source.text, &mut linker.syntax)?;
    linker.link(root)?;
    let root_index = linker.pool.files().len() - 1;
    linker.add_contents_of_any()?;
    descriptor::check_map_entries(&linker.pool)?;
    let root = linker.pool.files().nth(root_index).expect("a pool only grows");
    Ok(Schema::of(&root))
}

/// Where an import comes from. Several names may lead to one reference.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Origin {
    Reference(usize),
    Bundled(String),
}

/// Files by their index in the pool, which is also their name there.
type Files = BTreeSet<usize>;

struct Linker<'a> {
    source: &'a Source,
    pool: DescriptorPool,
    /// What importing a file makes visible. `None` while its own imports are being linked.
    exports: BTreeMap<Origin, Option<Files>>,
    /// The syntax trees, which are dropped, unlike what `memory` counts.
    syntax: Memory,
    memory: &'a mut Memory,
}

impl Linker<'_> {
    /// Adds a file after its imports, and returns its exports. Public imports become direct ones here, because
    /// `prost-reflect` does not follow a chain of them, and never leaves a cycle.
    fn link(&mut self, mut file: FileDescriptorProto) -> Result<Files> {
        let public = BTreeSet::from_iter(std::mem::take(&mut file.public_dependency));
        let mut visible = Files::new();
        let mut exports = Files::new();
        for (index, name) in (0..).zip(&file.dependency) {
            let imported = self.import(name)?;
            self.syntax.charge(imported.len() * size_of::<usize>())?;
            if public.contains(&index) {
                exports.extend(&imported);
            }
            visible.extend(imported);
        }
        let index = self.pool.files().len();
        exports.insert(index);
        file.name = Some(index.to_string());
        file.dependency = visible.iter().map(ToString::to_string).collect();
        descriptor::reduce(&mut file, self.memory)?;
        self.pool.add_file_descriptor_proto(file).map_err(invalid)?;
        Ok(exports)
    }

    /// An `Any` often holds a well-known type, which its schema need not import.
    fn add_contents_of_any(&mut self) -> Result<()> {
        if self.pool.get_message_by_name("google.protobuf.Any").is_none() {
            return Ok(());
        }
        for name in ["Duration", "Empty", "FieldMask", "StringValue", "Struct", "Timestamp"] {
            let name = format!("google.protobuf.{name}");
            if self.pool.get_message_by_name(&name).is_none()
                && let Some(standard) = DescriptorPool::global().get_message_by_name(&name)
            {
                self.import(standard.parent_file().name())?;
            }
        }
        Ok(())
    }

    fn import(&mut self, name: &str) -> Result<Files> {
        let origin = match self.source.names.get(name) {
            Some(index) => Origin::Reference(*index),
            None => Origin::Bundled(name.to_owned()),
        };
        if let Some(exports) = self.exports.get(&origin) {
            return exports.clone().ok_or_else(|| invalid(format!("the imports of {name} form a cycle")));
        }
        self.exports.insert(origin.clone(), None);
        let file = match origin {
            Origin::Reference(index) => parse(&self.source.references[index], &mut self.syntax)?,
            Origin::Bundled(_) => bundled(name, &mut self.syntax)?,
        };
        let exports = self.link(file)?;
        self.exports.insert(origin, Some(exports.clone()));
        Ok(exports)
    }
}

fn bundled(name: &str, memory: &mut Memory) -> Result<FileDescriptorProto> {
    let mut files = BUNDLED.split(BUNDLED_SEPARATOR).skip(1).filter_map(|file| file.split_once('\n'));
    if let Some((_, text)) = files.find(|(path, _)| *path == name) {
        return parse(text, memory);
    }
    match DescriptorPool::global().get_file_by_name(name) {
        Some(file) => Ok(file.file_descriptor_proto().clone()),
        None => Err(invalid(format!("it imports {name}, which is not among its references"))),
    }
}

/// Accepts a descriptor in base64, or source text, whose punctuation is never base64.
fn parse(schema: &str, memory: &mut Memory) -> Result<FileDescriptorProto> {
    let Ok(encoded) = STANDARD.decode(schema.trim()) else {
        let reduced = text::reduce(schema, memory)?;
        if reduced.starts_with("edition") {
            return Err(invalid(EDITIONS));
        }
        let mut file = protox_parse::parse("schema", &reduced).map_err(invalid)?;
        descriptor::put_implied_entries_last(&mut file.message_type);
        return Ok(file);
    };
    descriptor::measure(&FileDescriptorProto::default().descriptor(), &encoded, 0, memory)?;
    let mut file = FileDescriptorProto::decode(encoded.as_slice()).map_err(invalid)?;
    match file.syntax() {
        "" => file.syntax = None,
        "proto2" | "proto3" => {}
        _ => return Err(invalid(EDITIONS)),
    }
    Ok(file)
}
