//! `malachi._native`: the Rust client as seen by the Python package. `malachi/_native.pyi` describes it.
//!
//! Invariants:
//! - No function here waits. Slow work runs on a Tokio runtime and is returned as a [`call::Call`]. Python waits
//!   on a file descriptor, so it releases the GIL, handles signals and cancels as it does for any socket.
//! - The runtime's threads never touch the interpreter, which may therefore exit at any time.
//! - No lock is held while Python code can run, because that code may hand the GIL to another thread.

mod admin;
mod call;
mod connect;
mod consumer;
mod failure;
mod producer;
mod runtime;

use pyo3::prelude::*;

#[pymodule(gil_used = true)]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add("VERSION", env!("CARGO_PKG_VERSION"))?;
    module.add_function(wrap_pyfunction!(connect::connect, module)?)?;
    module.add_class::<admin::Admin>()?;
    module.add_class::<call::Call>()?;
    module.add_class::<call::Wakeups>()?;
    module.add_class::<connect::Connection>()?;
    module.add_class::<connect::Notices>()?;
    module.add_class::<connect::TokenRequest>()?;
    module.add_class::<consumer::Consumer>()?;
    module.add_class::<producer::Delivery>()?;
    module.add_class::<producer::Producer>()
}
