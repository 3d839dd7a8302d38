//! `make fuzz`: builds the targets in `fuzz/` with coverage instrumentation, and runs them under libFuzzer.

use crate::shell::{Result, cargo, command, output, run, variable};
use crate::target_dir;

const TARGETS: &str = "connection cursor kafka-batch kafka-connection kafka-request peer-handshake schema-record segment-recovery";
/// What `cargo fuzz` passes, without the sanitizers that need a nightly compiler.
const INSTRUMENTATION: &str = "-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
    -Cllvm-args=-sanitizer-coverage-trace-compares";

pub(crate) fn targets() -> Result {
    let host = output(&mut command("rustc", "--print host-tuple"))?;
    // An explicit target keeps the instrumentation out of build scripts.
    run(cargo("build --locked --profile fuzz -p malachi-fuzz --features libfuzzer --target")
        .arg(host.trim())
        .env("RUSTFLAGS", INSTRUMENTATION))?;
    let dir = format!("{}/{}/fuzz", target_dir()?, host.trim());
    let seconds = variable("SECONDS_EACH").unwrap_or_else(|| "600".to_owned());
    for target in variable("ONLY").as_deref().unwrap_or(TARGETS).split_whitespace() {
        let corpus = format!("{dir}/corpus/{target}");
        std::fs::create_dir_all(&corpus)?;
        run(command(&format!("{dir}/malachi-fuzz"), &format!("-max_total_time={seconds} -timeout=60"))
            .arg(format!("-artifact_prefix={corpus}-"))
            .arg(variable("INPUT").as_ref().unwrap_or(&corpus))
            .envs([("FUZZ_TARGET", target), ("FUZZ_CORPUS", &corpus), ("RUST_LOG", "error")]))?;
    }
    Ok(())
}
