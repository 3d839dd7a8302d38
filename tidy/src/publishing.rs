//! Checks that the client and the crates it needs can be packaged for a registry. Nothing is compiled.

use crate::manifests::cargo;

#[test]
fn the_client_and_its_dependencies_can_be_packaged() {
    for name in ["malachi-derive", "malachi-types", "malachi-compression", "malachi-wire", "malachi-client"] {
        let package =
            |flag| cargo(&["package", "--locked", "--allow-dirty", "--exclude-lockfile", flag, "-p", name]);
        assert!(package("--list").lines().any(|file| file == "LICENSE"), "{name} has no licence file");
        // This fails if a dependency has only a path and no version.
        package("--no-verify");
    }
}
