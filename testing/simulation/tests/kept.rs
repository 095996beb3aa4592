//! Replays the seeds saved in `testing/simulation/seeds`. Each must pass on the unmodified code, and fail with its
//! mutant.
//!
//! A seed takes another course after most changes of the core, and then passes whether or not its bug is back. Only the
//! mutant shows that the seed still finds something.

use std::path::Path;

use folkmoot_sim::mutants;
use folkmoot_sim::run::run_seed;
use folkmoot_sim::shrink::KeptSeed;

// The reintroduced bug is a process-wide setting, so all seeds run in a single test.
#[test]
fn saved_seeds_fail_with_their_bug_and_pass_without_it() {
    let dir = Path::new(&std::env::var("CARGO_MANIFEST_DIR").unwrap()).join("seeds");
    let mut count = 0;
    for file in std::fs::read_dir(dir).expect("there are kept seeds") {
        let path = file.expect("an entry").path();
        let text = std::fs::read_to_string(&path).expect("a file");
        let path = path.display();
        let kept = KeptSeed::parse(&text).unwrap_or_else(|error| panic!("{path}: {error}"));
        let Some(mutant) = kept.mutant.as_deref().filter(|name| mutants::exists(name)) else {
            panic!(
                "{path}: the seed names no known mutant; add its bug as a mutant, or replace the seed by a test"
            );
        };

        let run = || run_seed(kept.seed, kept.profile, &kept.overrides, false).finding;
        let finding = run();
        assert!(finding.is_none(), "{path}: {finding:?}");

        // Only the build of `make suite NAME=mutants` contains the mutants of the core.
        if mutants::choose(Some(mutant)) {
            let finding = run();
            mutants::choose(None);
            let checker = finding.map(|finding| finding.checker);
            assert_eq!(checker, Some(kept.checker.as_str()), "{path}");
        }
        count += 1;
    }
    assert!(count > 0, "there are kept seeds");
}
