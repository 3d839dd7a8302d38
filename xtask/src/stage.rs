//! Stages: the parts of `make test` and `make certify`. A stage is another task of this program, run in a child
//! process so that its output can go to a file while other stages run.

use std::fs::{self, File};
use std::process::Stdio;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use crate::shell::{Result, command, variable};

/// Starts the line with which a stage reports its processor time.
const PROCESSOR_SECONDS: &str = "processor seconds: ";

#[derive(Clone, Copy)]
pub(crate) struct Stage {
    pub(crate) name: &'static str,
    /// The arguments of `cargo xtask`.
    pub(crate) task: &'static str,
    /// How far the stage yields the processors to the others, from 0 to 19.
    niceness: u8,
}

#[derive(Default)]
pub(crate) struct Outcome {
    pub(crate) name: &'static str,
    pub(crate) passed: bool,
    pub(crate) seconds: u64,
    /// Of the stage and all processes that it waited for. Zero if the stage was killed.
    pub(crate) processor_seconds: u64,
    pub(crate) output: String,
}

impl Stage {
    pub(crate) const fn new(name: &'static str, task: &'static str) -> Self {
        Self { name, task, niceness: 0 }
    }

    /// Lowers the stage's priority, so that tests with deadlines can overlap it.
    pub(crate) const fn in_background(self) -> Self {
        Self { niceness: 19, ..self }
    }

    /// Runs the stage with its output in `NAME.log` in `dir`. Prints its time, and its output if it fails.
    pub(crate) fn run(self, dir: &str) -> Outcome {
        let name = self.name;
        let started = Instant::now();
        let log = format!("{dir}/{}.log", self.name);
        println!("{name}: started");
        let result = self.run_into(&log);
        let mut output = String::from_utf8_lossy(&fs::read(&log).unwrap_or_default()).into_owned();
        output.extend(result.as_ref().err().map(|error| format!("error: {error}\n")));
        let passed = result.unwrap_or(false);
        let seconds = started.elapsed().as_secs();
        let reported = output.lines().rev().find_map(|line| line.strip_prefix(PROCESSOR_SECONDS));
        let processor_seconds = reported.and_then(|text| text.parse().ok()).unwrap_or(0);
        if passed {
            println!("{name}: passed in {seconds} s, with {processor_seconds} processor seconds");
        } else {
            println!("{output}{name}: FAILED after {seconds} s; this output is also in {log}");
        }
        Outcome { name, passed, seconds, processor_seconds, output }
    }

    fn run_into(self, log: &str) -> Result<bool> {
        let file = File::create(log)?;
        // Not `current_exe`, which names a deleted file once a stage has rebuilt this program.
        let program = std::env::args().next().ok_or("this program has no name")?;
        let mut child = command("nice", &format!("-n {}", self.niceness));
        child.arg(program).arg("stage").args(self.task.split_whitespace()).stdin(Stdio::null());
        Ok(child.stdout(file.try_clone()?).stderr(file).status()?.success())
    }
}

/// Prints the processor time of this process and of the descendants that have ended, for [`Stage::run`].
pub(crate) fn print_processor_seconds() {
    const TICKS_PER_SECOND: u64 = 100;
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The program's name may contain spaces. `utime`, `stime`, `cutime` and `cstime` follow 11 fields after it.
    let (_, fields) = stat.rsplit_once(") ").unwrap_or_default();
    let ticks: u64 = fields.split(' ').skip(11).take(4).filter_map(|field| field.parse::<u64>().ok()).sum();
    println!("{PROCESSOR_SECONDS}{}", ticks.div_ceil(TICKS_PER_SECOND));
}

/// The names of those `stages` that the variable `STAGES` lists, or of all if it is not set.
pub(crate) fn selected<'a>(stages: impl Iterator<Item = &'a Stage>) -> Result<Vec<&'static str>> {
    let known: Vec<&str> = stages.map(|stage| stage.name).collect();
    let Some(names) = variable("STAGES") else { return Ok(known) };
    if let Some(name) = names.split(',').find(|name| !known.contains(name)) {
        return Err(format!("unknown stage {name}; expected one of: {}", known.join(", ")).into());
    }
    Ok(known.into_iter().filter(|known| names.split(',').any(|name| name == *known)).collect())
}

pub(crate) fn processors() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Applies `work` to the items on up to `threads` threads. The items start in order, and the results keep it.
pub(crate) fn in_parallel<T: Sync, R: Send>(
    items: &[T],
    threads: usize,
    work: impl Fn(&T) -> R + Sync,
) -> Vec<R> {
    let next = AtomicUsize::new(0);
    let worker = || {
        let indexes = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        indexes.map_while(|index| Some((index, work(items.get(index)?)))).collect::<Vec<_>>()
    };
    let mut results: Vec<(usize, R)> = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(worker)).collect();
        workers.into_iter().flat_map(|worker| worker.join().expect("a worker panicked")).collect()
    });
    results.sort_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}
