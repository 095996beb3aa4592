//! Replays the seeds saved in `testing/sim/seeds`. Each must pass on the unmodified core. If a seed file names a known
//! bug, the seed must also fail when that bug is reintroduced.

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
        let kept = KeptSeed::parse(&text).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let run = || run_seed(kept.seed, kept.profile, &kept.overrides, false).finding;
        let finding = run();
        assert!(finding.is_none(), "{}: {finding:?}", path.display());
        if let Some(name) = &kept.mutant
            && mutants::choose(Some(name))
        {
            let finding = run();
            mutants::choose(None);
            let checker = finding.map(|finding| finding.checker);
            assert_eq!(checker, Some(kept.checker.as_str()), "{}", path.display());
        }
        count += 1;
    }
    assert!(count > 0, "there are kept seeds");
}
