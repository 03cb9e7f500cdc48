//! Tells the server whether cargo optimises it, because `cfg` does not know. `config::IS_OPTIMISED` has the answer.

fn main() {
    // Without this line cargo would compile the server again after a change of any file in the repository.
    println!("cargo::rerun-if-changed=src/build.rs");
    let is = |variable, value| std::env::var(variable).is_ok_and(|actual| actual == value);
    // The profiles for development optimise some packages at most. `PROFILE` is "release" for `dist` too.
    if is("PROFILE", "release") && !is("OPT_LEVEL", "0") {
        println!("cargo::rustc-env=ANNULUS_OPTIMISED=1");
    }
}
