"""Tests the runner in a small repository whose suites pass, fail or hang on purpose, and checks the real suites."""

import os
import shutil
import signal
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

import nightly
import suites
from nightly import History
from suites import ROOT, Suite

RUNNER = [sys.executable, "testing/runner"]
MAKEFILE = """
pipe:
\ttest -p target/pipe || mkfifo target/pipe
binary:
\techo "$(RELEASE)" > target/binary
dist-binary:
\tmkdir -p target/package && touch target/package/folkmoot
broken:
\tfalse
"""
HANG = "trap 'touch target/cleaned; exit' TERM; sleep 600 &"
# The command of each suite, and its other keys.
SUITES = {
    "passes": ['test "$SIZE $CI $#" = "full 1 0"', "variables.SIZE = 'small'", "nightly.variables.SIZE = 'full'"],
    "prints": ['printf "<%s>" $SIZE "$@"', "like = 'passes'", "tier = 1"],
    "fails": ["mkdir -p core/proptest-regressions; touch core/proptest-regressions/tree.txt; make broken; true"],
    "unbuilt": ["true", "needs = ['broken']"],
    "ships": ['test "$(cat target/binary) ${BIN##*/}" = "1 release"', "needs = ['binary']", "release = true"],
    "packaged": ['test "$FOLKMOOT" -ef target/package/folkmoot', "needs = ['dist-binary']"],
    "edits": ["echo >> Makefile"],
    "hangs": [f"{HANG} wait"],
    "waits": [f"{HANG} echo > target/started; wait"],
    "rare": ["test $START != 7 -o -e target/fixed"],
    "overlaps": [f"! {' '.join(RUNNER)} nightly --seed 7 --names rare"],
    "sends": ["echo > target/pipe", "needs = ['pipe']"],
    "receives": ["cat target/pipe; false", "needs = ['pipe']"],
    "measures": ["grep 'sends.*passed' testing/nightly.md; grep 'receives.*FAILED' testing/nightly.md", "alone = true"],
    "chatty": ["seq 500; echo '12 passed, 1 skipped in 0.50s'; seq 501 900"],
    "noisy": ["seq 1000 1500; false"],
    "mounts": ["true", "needs = ['broken']", "linux = true"],
    "later": ["test -e target/suites/prints.time", "stage = 'wait'"],
}


class InRepository(unittest.TestCase):
    def setUp(self):
        self.root = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.root)
        shutil.copytree(ROOT / "testing/runner", self.root / "testing/runner")
        shutil.copy(ROOT / "testing/suites.sh", self.root / "testing")

        self.definitions = self.root / "testing/suites.toml"
        with self.definitions.open("w") as file:
            for name, (command, *keys) in SUITES.items():
                lines = [f"[{name}]", "about = ''", f"command = '''{command}'''", "nightly.minutes = 10", *keys]
                print(*lines, sep="\n", file=file)
        self.record = self.root / nightly.RECORD
        self.record.touch()
        (self.root / "testing/durations.md").touch()
        (self.root / "Makefile").write_text(MAKEFILE)
        (self.root / ".gitignore").write_text("target\n__pycache__\n")

        self.call("git", "init")
        self.call("git", "add", ".")
        self.commit_all()
        self.commit = self.call("git", "rev-parse", "--short=8", "HEAD").stdout.strip()

    def call(self, *command, **variables):
        variables.setdefault("PATH", os.environ["PATH"])
        return subprocess.run(command, cwd=self.root, env=variables, capture_output=True, text=True, check=False)

    def suite(self, names, *flags, **variables):
        return self.call(*RUNNER, "run", "--names", names, *flags, **variables)

    def nightly(self, names, *flags, **variables):
        return self.call(*RUNNER, "nightly", "--names", names, *flags, **variables)

    def commit_all(self):
        identity = ["-c", "user.name=test", "-c", "user.email=test@example.com"]
        self.call("git", *identity, "commit", "--allow-empty", "-am", "change")

    def recorded(self, name):
        return nightly.parse(self.record.read_text())[name]

    def test_a_suite_gets_the_callers_variables_and_arguments(self):
        self.assertIn("<small>", self.suite("prints").stdout)
        self.assertIn("<large><-k><a or b>", self.suite("prints", SIZE="large", ARGS="-k 'a or b'").stdout)

    def test_a_selection_that_would_be_ignored_is_refused(self):
        self.assertIn("takes no ARGS", self.suite("prints ships", ARGS="-k a").stderr)
        self.assertIn("cannot split ARGS", self.suite("prints", ARGS="it's").stderr)
        self.assertIn("make suite", self.suite("prints", "--tier", "1").stderr)

    def test_an_unknown_name_suggests_a_similar_one(self):
        self.assertIn("try prints", self.suite("pritns").stderr)

    def test_a_mistake_in_a_definition_is_refused(self):
        valid = self.definitions.read_text()
        for mistake in "teir = 1", "tier = 3", "like = 'nothing'", "nightly.comand = ''":
            self.definitions.write_text(valid + mistake)
            self.assertIn("name=later", self.suite("prints").stderr)

    def test_no_suite_runs_after_a_failed_build(self):
        result = self.suite("prints unbuilt")

        self.assertEqual(result.returncode, 1)
        self.assertNotIn("<small>", result.stdout)

    def test_only_a_failure_prints_more_than_its_summary(self):
        lines = self.suite("chatty noisy ships").stdout.splitlines()

        self.assertIn("12 passed, 1 skipped in 0.50s", lines)
        self.assertEqual([int(line) for line in lines if line.isdigit()], list(range(1000, 1501)))
        self.assertNotIn('echo "1" > target/binary', lines)
        self.assertIn("\n900\n", (self.root / "target/suites/chatty.log").read_text())

    def test_a_failed_build_prints_its_log(self):
        self.assertIn("broken] Error 1", self.suite("unbuilt").stdout)

    def test_another_system_skips_by_name_what_needs_linux(self):
        uname = self.root / "target/uname"
        uname.parent.mkdir()
        uname.write_text("#!/bin/sh\necho Darwin\n")
        uname.chmod(0o755)

        result = self.suite("mounts prints", PATH=f"{uname.parent}:{os.environ['PATH']}")

        self.assertEqual(result.returncode, 0)
        self.assertIn("skipped, because they need Linux: mounts\n", result.stdout)
        self.assertIn("prints: passed", result.stdout)

    def test_a_release_suite_gets_the_release_build(self):
        self.assertEqual(self.suite("ships").returncode, 0)

    def test_a_suite_that_needs_the_shipped_binary_runs_it(self):
        self.assertEqual(self.suite("packaged").returncode, 0)

    def test_a_stage_waits_for_the_one_before(self):
        self.assertEqual(self.suite("later prints").returncode, 0)

    def test_durations_are_only_written_on_request(self):
        self.suite("", "--tier", "1")
        self.assertEqual(self.call("git", "status", "--porcelain").stdout, "")

        self.call(*RUNNER, "durations")
        self.assertIn("| `prints` | 1 | 0:", (self.root / "testing/durations.md").read_text())

    def test_a_suite_that_hangs_cleans_up_and_fails(self):
        result = self.suite("hangs prints", "--timeout", "3")

        self.assertEqual(result.returncode, 1)
        self.assertIn("FAILED with a timeout", result.stdout)
        self.assertIn("stopped after the timeout: sleep 600", result.stdout)
        self.assertTrue((self.root / "target/cleaned").exists())

    def test_a_failure_is_recorded_and_does_not_stop_the_next_suite(self):
        result = self.nightly("fails passes", "--seed", "7")

        self.assertEqual(result.returncode, 1)
        self.assertIn("make test-nightly NAME=fails ARGS='--seed 7'", result.stdout)
        self.assertTrue(self.recorded("fails").is_failing())
        self.assertEqual(self.recorded("fails").last_green, "never")
        self.assertTrue(self.recorded("passes").last_green.startswith(self.commit))

    def test_a_failed_build_is_recorded_and_does_not_stop_other_nightly_suites(self):
        self.assertEqual(self.nightly("unbuilt passes").returncode, 1)

        self.assertTrue(self.recorded("unbuilt").is_failing())
        self.assertTrue(self.recorded("passes").last_green.startswith(self.commit))

    def test_a_later_run_reports_a_suite_that_still_fails(self):
        self.nightly("fails")
        self.assertIn("fails: not run now, and its latest run failed", self.nightly("passes").stdout)

    def test_only_the_seed_that_failed_ends_a_failure_and_only_on_a_later_commit(self):
        self.nightly("rare", "--seed", "7")
        self.assertEqual(self.nightly("rare").returncode, 1)
        self.assertIn("NOT RECORDED, because seed 7", self.nightly("rare", "--seed", "8").stdout)
        self.assertEqual(self.recorded("rare").failing_seed(), 7)

        (self.root / "target/fixed").touch()
        self.assertIn("NOT RECORDED, because it has failed on this commit", self.nightly("rare").stdout)
        self.assertTrue(self.recorded("rare").is_failing())

        self.commit_all()
        self.nightly("rare")
        self.assertFalse(self.recorded("rare").is_failing())

    def test_a_pass_on_an_older_commit_does_not_end_a_failure(self):
        self.commit_all()
        self.nightly("rare", "--seed", "7")

        self.call("git", "checkout", "HEAD~1")
        (self.root / "target/fixed").touch()
        self.assertIn("rare: passed", self.nightly("rare").stdout)
        self.assertTrue(self.recorded("rare").is_failing())

    def test_a_pass_does_not_erase_a_failure_of_an_overlapping_run(self):
        self.nightly("overlaps rare", "--seed", "8")
        self.assertEqual(self.recorded("rare").failing_seed(), 7)

    def test_lanes_run_suites_together_except_one_that_runs_alone(self):
        # The first two suites meet at a pipe, so neither can end without the other.
        self.nightly("sends receives measures", "--lanes", "3")

        self.assertTrue(self.recorded("sends").last_green.startswith(self.commit))
        self.assertTrue(self.recorded("receives").is_failing())
        self.assertTrue(self.recorded("measures").last_green.startswith(self.commit))

    def test_a_terminated_run_stops_its_suite_and_records_nothing(self):
        started = self.root / "target/started"
        started.parent.mkdir()
        os.mkfifo(started)
        command = [*RUNNER, "nightly", "--names", "waits passes"]
        variables = {"PATH": os.environ["PATH"]}
        with subprocess.Popen(command, cwd=self.root, env=variables, stdout=subprocess.DEVNULL) as runner:
            started.read_text()
            runner.terminate()

        self.assertEqual(runner.returncode, 128 + signal.SIGTERM)
        self.assertTrue((self.root / "target/cleaned").exists())
        self.assertEqual(self.record.read_text(), "")

    def test_options_of_make_do_not_hide_a_failure(self):
        for variable in "MAKEFLAGS", "GNUMAKEFLAGS":
            self.assertEqual(self.nightly("fails", **{variable: "-i"}).returncode, 1, variable)

    def test_the_callers_variables_do_not_shrink_a_nightly_suite(self):
        result = self.nightly("passes", SIZE="small", ARGS="-k nothing")
        self.assertEqual(result.returncode, 0, result.stdout)

    def test_a_result_of_a_changed_command_is_not_recorded(self):
        self.definitions.write_text(self.definitions.read_text().replace("make broken", "true"))

        self.assertIn("fails: NOT RECORDED", self.nightly("fails").stdout)
        self.assertEqual(self.record.read_text(), "")

    def test_a_result_of_a_changed_tree_is_not_recorded(self):
        # The first suite changes the tree, and the second starts on the changed one.
        result = self.nightly("edits passes")

        self.assertEqual(result.returncode, 0, result.stdout)
        self.assertEqual(self.record.read_text(), "")

    def test_a_malformed_row_is_refused(self):
        for row in "| `passes` | never | failed |", "|`passes` | never | never |":
            self.record.write_text(f"{row}\n")
            self.assertIn("testing/nightly.md:1", self.nightly("passes").stderr)


class Selection(unittest.TestCase):
    def selected(self, limit, **latest):
        """Returns the names that run in an hour, given each suite's latest run."""
        candidates = [Suite(name, "", "", minutes=limit) for name in latest]
        histories = {name: History(latest=run) for name, run in latest.items()}
        return [suite.name for suite in nightly.oldest(candidates, histories, 60)]

    def test_the_oldest_suites_that_fit_run_first(self):
        names = self.selected(
            40,
            newest="2026-03-01 10:00, passed, 5 min, seed 1",
            too_long="2026-02-01 10:00, passed, 40 min, seed 1",
            old="2026-01-01 10:00, passed, 15 min, seed 1",
            new="never",
        )
        self.assertEqual(names, ["new", "old", "newest"])

    def test_a_suite_longer_than_the_hour_is_left_out(self):
        self.assertEqual(self.selected(120, long="never", short="2026-01-01 10:00, passed, 1 min, seed 1"), ["short"])

    def test_a_broken_suite_does_not_take_the_time_of_the_others(self):
        broken = "2026-03-01 10:00, **FAILED** on 0123abcd, 90 min, seed 1"
        healthy = "2026-01-01 10:00, passed, 5 min, seed 1"
        self.assertEqual(self.selected(90, broken=broken, healthy=healthy), ["healthy"])


class RealSuites(unittest.TestCase):
    """Finds mistakes in suites that rarely run."""

    def setUp(self):
        self.suites = [form for suite in suites.load().values() for form in (suite, suite.nightly_form())]

    def test_every_need_is_a_make_target(self):
        needs = {need for suite in self.suites for need in suite.needs}
        subprocess.run(["make", "--dry-run", *needs], cwd=ROOT, stdout=subprocess.DEVNULL, check=True)

    def test_every_command_is_valid_bash(self):
        for command in {suite.command for suite in self.suites}:
            subprocess.run(["bash", "-n", "-c", command], check=True)

    def test_only_the_soak_test_may_take_more_than_an_hour(self):
        long = {suite.name for suite in self.suites if suite.tier == "nightly" and suite.minutes > 60}
        self.assertEqual(long, {"soak"})

    def test_the_record_has_a_row_for_each_nightly_suite(self):
        self.assertEqual(set(nightly.read()), {suite.name for suite in self.suites if suite.minutes})


if __name__ == "__main__":
    unittest.main()
