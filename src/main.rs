//! Enfilade: a distributed, erasure-coded object store for DPU-JBOFs. One binary for every role.

fn main() -> std::process::ExitCode {
    enfilade::main()
}
