//! Installs Kafka's clients from their package registries, into the target directory.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use crate::shell::{assert_ok, text};

const CONFLUENT_KAFKA: &str = "confluent-kafka==2.17.0";

/// A JVM with the jars that `make test-kafka` uses. Needs the capabilities `java` and `python`.
pub(crate) fn java() -> Command {
    static WORDS: LazyLock<String> = LazyLock::new(|| install_jars("java"));
    jvm(&WORDS)
}

/// Like [`java`], with Kafka Streams and its client.
pub(crate) fn java_with_streams() -> Command {
    jvm(&install_jars("java_with_streams"))
}

/// Returns the command of this function in `compat/brokers.py`, with one word in each line.
fn install_jars(function: &str) -> String {
    let _lock = lock("kafka-jars");
    run(Command::new("python3")
        .args(["-B", "-c", &format!(r"import brokers; print(*brokers.{function}(), sep='\n')")])
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../compat")))
}

fn jvm(words: &str) -> Command {
    let mut words = words.lines();
    let mut java = Command::new(words.next().unwrap());
    java.args(words);
    java
}

/// An interpreter that has `confluent_kafka`. Needs the capability `python`.
pub(crate) fn python() -> Command {
    static PYTHON: LazyLock<PathBuf> = LazyLock::new(|| {
        let _lock = lock("confluent-kafka");
        let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("confluent-kafka");
        let python = dir.join("bin/python");
        if !python.exists() || !dir.join("bin/pip").exists() {
            run(Command::new("python3").args(["-m", "venv", "--clear"]).arg(&dir));
        }
        run(Command::new(&python).args([
            "-m",
            "pip",
            "install",
            "--disable-pip-version-check",
            CONFLUENT_KAFKA,
        ]));
        python
    });
    Command::new(&*PYTHON)
}

/// Another test process may be installing too.
fn lock(name: &str) -> std::fs::File {
    let file = std::fs::File::create(format!("{}/{name}.lock", env!("CARGO_TARGET_TMPDIR"))).unwrap();
    rustix::fs::flock(&file, rustix::fs::FlockOperation::LockExclusive).unwrap();
    file
}

fn run(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert_ok(&output);
    text(&output.stdout)
}
