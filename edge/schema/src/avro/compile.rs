//! Reads from an Avro schema what decoding needs. Whether the rest is valid is for the registry to decide.

use std::collections::BTreeMap;

use serde_json::Value;

use super::logical::{Binary, Time};
use super::{Field, Schema, Type, TypeIndex};
use crate::limits::{Memory, check_name};
use crate::{Result, Source, invalid};

/// The memory for a parsed JSON object, and for any other element of the JSON or of the schema.
const OBJECT_BYTES: usize = 640;
const ELEMENT_BYTES: usize = 96;

pub(crate) fn compile(source: &Source, memory: &mut Memory) -> Result<Schema> {
    let mut compiler = Compiler { types: Vec::new(), named: BTreeMap::new(), memory };
    for reference in &source.references {
        compiler.add(&parse(reference)?, "")?;
    }
    let root = compiler.add(&parse(&source.text)?, "")?;
    Ok(Schema { types: compiler.types, root })
}

/// The parser allows 128 levels, which also bounds the recursion of [`Compiler::add`].
fn parse(text: &str) -> Result<Value> {
    let cost = |byte| match byte {
        b'{' => OBJECT_BYTES,
        b'[' | b',' => ELEMENT_BYTES,
        _ => 1,
    };
    Memory::default().charge(text.bytes().map(cost).sum())?;
    serde_json::from_str(text).map_err(invalid)
}

struct Compiler<'a> {
    types: Vec<Type>,
    named: BTreeMap<String, TypeIndex>,
    memory: &'a mut Memory,
}

impl Compiler<'_> {
    fn add(&mut self, schema: &Value, namespace: &str) -> Result<TypeIndex> {
        self.memory.charge(ELEMENT_BYTES)?;
        let kind = match (schema, &schema["type"]) {
            (Value::Array(branches), _) => return self.add_union(branches, namespace),
            (Value::String(kind), _) | (_, Value::String(kind)) => kind.as_str(),
            (_, Value::Null) => return Err(invalid("a type is missing")),
            (_, inner) => return self.add(inner, namespace),
        };
        let compiled = match kind {
            "null" => Type::Null,
            "boolean" => Type::Boolean,
            "int" => Type::Int(Time::of(kind, schema)),
            "long" => Type::Long(Time::of(kind, schema)),
            "float" => Type::Float,
            "double" => Type::Double,
            "string" => Type::String,
            "bytes" => Type::Bytes(Binary::of(None, schema)),
            // The words below are not reserved, so a type may be named `error`.
            _ if schema.is_string() => return self.find(kind, namespace),
            "array" => Type::Array(self.add(&schema["items"], namespace)?),
            "map" => Type::Map(self.add(&schema["values"], namespace)?),
            "record" | "error" | "enum" | "fixed" => return self.add_named(kind, schema, namespace),
            _ => return self.find(kind, namespace),
        };
        Ok(self.push(compiled))
    }

    fn push(&mut self, compiled: Type) -> TypeIndex {
        self.types.push(compiled);
        TypeIndex(self.types.len() - 1)
    }

    fn find(&self, name: &str, namespace: &str) -> Result<TypeIndex> {
        let found = self.named.get(&full_name(name, namespace)?).or_else(|| self.named.get(name));
        found.copied().ok_or_else(|| invalid(format!("the type {name} is not defined")))
    }

    fn add_union(&mut self, branches: &[Value], namespace: &str) -> Result<TypeIndex> {
        let mut indexes = Vec::new();
        for branch in branches {
            let index = self.add(branch, namespace)?;
            if matches!(self.types[index.0], Type::Union(_)) {
                return Err(invalid("a union contains a union"));
            }
            indexes.push(index);
        }
        Ok(self.push(Type::Union(indexes)))
    }

    fn add_named(&mut self, kind: &str, schema: &Value, enclosing: &str) -> Result<TypeIndex> {
        let name = full_name(as_name(&schema["name"])?, schema["namespace"].as_str().unwrap_or(enclosing))?;
        let namespace = name.rsplit_once('.').map_or("", |(namespace, _)| namespace);
        self.memory.charge(name.len())?;
        // The name is defined first, so that a record's fields can refer to it.
        let index = self.push(Type::Null);
        self.named.insert(name.clone(), index);
        let list = |key: &str| schema[key].as_array().ok_or_else(|| invalid(format!("{name} has no {key}")));
        self.types[index.0] = match kind {
            "fixed" => {
                let size = schema["size"].as_u64().ok_or_else(|| invalid(format!("{name} has no size")))?;
                Type::Fixed(size, Binary::of(Some(size), schema))
            }
            "enum" => Type::Enum(self.symbols(list("symbols")?)?),
            _ => Type::Record(self.fields(list("fields")?, namespace)?),
        };
        Ok(index)
    }

    fn symbols(&mut self, symbols: &[Value]) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for symbol in symbols {
            let name = as_name(symbol)?;
            self.memory.charge(ELEMENT_BYTES + name.len())?;
            names.push(name.to_owned());
        }
        Ok(names)
    }

    fn fields(&mut self, fields: &[Value], namespace: &str) -> Result<Vec<Field>> {
        let mut compiled = Vec::new();
        for field in fields {
            let separator = if compiled.is_empty() { "" } else { "," };
            let prefix = format!("{separator}{}:", Value::from(as_name(&field["name"])?));
            self.memory.charge(ELEMENT_BYTES + prefix.len())?;
            compiled.push(Field { prefix, value: self.add(&field["type"], namespace)? });
        }
        Ok(compiled)
    }
}

fn as_name(value: &Value) -> Result<&str> {
    value.as_str().ok_or_else(|| invalid("a name is missing"))
}

fn full_name(name: &str, namespace: &str) -> Result<String> {
    check_name(namespace.len() + name.len())?;
    if name.contains('.') || namespace.is_empty() {
        return Ok(name.trim_start_matches('.').to_owned());
    }
    Ok(format!("{namespace}.{name}"))
}
