//! Embeds `console/dist` in the binary, if it has been built. Cargo itself never runs Node.js.

use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{env, fs, io};

const DIST: &str = "../../console/dist";

fn main() -> io::Result<()> {
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("Cargo sets OUT_DIR"));
    // Cargo rebuilds every time if a watched path is missing, and once more if it is newer than this run. So
    // the script watches an empty, backdated directory until the console is built.
    if fs::create_dir(DIST).is_ok() {
        fs::File::open(DIST)?.set_modified(SystemTime::UNIX_EPOCH)?;
    }
    println!("cargo::rerun-if-changed=build.rs");
    let mut names = Vec::new();
    // The directory is still missing in a read-only source tree.
    if Path::new(DIST).is_dir() {
        println!("cargo::rerun-if-changed={DIST}");
        list_files("", &mut names)?;
    }
    names.sort();
    let mut entries = String::new();
    for (index, name) in names.iter().enumerate() {
        // A copy, because Vite may replace the directory before the compiler reads it.
        fs::write(out.join(format!("console-{index}")), fs::read(Path::new(DIST).join(name))?)?;
        entries += &format!("({name:?}, include_bytes!(\"console-{index}\")),\n");
    }
    fs::write(out.join("console.rs"), format!("&[{entries}]"))
}

fn list_files(prefix: &str, names: &mut Vec<String>) -> io::Result<()> {
    for entry in fs::read_dir(Path::new(DIST).join(prefix))? {
        let entry = entry?;
        let name = format!("{prefix}{}", entry.file_name().display());
        if entry.file_type()?.is_dir() {
            list_files(&format!("{name}/"), names)?;
        } else {
            names.push(name);
        }
    }
    Ok(())
}
