"""Tests the runner in a small repository whose suites pass, fail or hang on purpose, and checks the real suites."""

import os
import re
import runpy
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

import jobs
import suites
from suites import ROOT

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
    "prints": ['touch target/printed; printf "<%s>" $SIZE "$@"', "variables.SIZE = 'small'", "big.variables.SIZE = 9"],
    "group": ["", "one.command = 'echo first'", "two.command = 'echo second'", "nightly.command = 'false'"],
    "fails": ["mkdir -p core/proptest-regressions; touch core/proptest-regressions/tree.txt; make broken; true"],
    "unbuilt": ["true", "needs = ['broken']"],
    "ships": ['test "$(cat target/binary) ${BIN##*/}" = "1 release"', "needs = ['binary']", "optimised = true"],
    "packaged": ['test "$FOLKMOOT" -ef target/package/folkmoot', "needs = ['dist-binary']"],
    "hangs": [f"{HANG} wait"],
    "waits": [f"{HANG} echo > target/started; wait"],
    "sends": ["echo > target/pipe", "needs = ['pipe']"],
    "receives": ["cat target/pipe; sleep 0.2; touch target/received; false", "needs = ['pipe']"],
    "measures": ["test -e target/received", "alone = true"],
    "chatty": ["seq 500; echo '12 passed, 1 skipped in 0.50s'; seq 501 900"],
    "noisy": ["seq 1000 1500; false"],
    "mounts": ["true", "needs = ['broken']", "linux = true"],
    "later": ["test -e target/printed", "stage = 'wait'"],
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
                lines = [f"[{name}]", "about = ''", "tier = 2", f"command = '''{command}'''", "nightly.minutes = 10"]
                print(*lines, *keys, sep="\n", file=file)
        (self.root / "Makefile").write_text(MAKEFILE)
        (self.root / ".gitignore").write_text("target\n__pycache__\n")

        self.call("git", "init")
        self.call("git", "add", ".")
        self.commit_all()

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

    def release_set(self, **commands):
        """Commits a release set with these commands. Each notes its runs in target/runs."""
        with self.definitions.open("a") as file:
            for name, command in commands.items():
                lines = [f"[{name}]", "about = ''", "tier = 'release'", "minutes = 1"]
                print(*lines, f"command = '''echo {name} >> target/runs; {command}'''", sep="\n", file=file)
        self.commit_all()

    def release(self, *flags, **variables):
        return self.call(*RUNNER, "release", "--lanes", "1", *flags, **variables)

    def runs(self):
        return (self.root / "target/runs").read_text().split()

    def terminate_when_started(self, *arguments):
        started = self.root / "target/started"
        started.parent.mkdir()
        os.mkfifo(started)
        command, variables = [*RUNNER, *arguments], {"PATH": os.environ["PATH"]}
        with subprocess.Popen(command, cwd=self.root, env=variables, stdout=subprocess.DEVNULL) as runner:
            started.read_text()
            runner.terminate()
        self.assertEqual(runner.returncode, 128 + signal.SIGTERM)

    def test_a_variant_replaces_keys_of_its_suite(self):
        self.assertIn("<9>", self.suite("prints.big").stdout)
        self.assertRegex(self.suite("prints", "--list").stdout, r"prints\.big +2 +SIZE=9")

    def test_a_suite_without_a_command_runs_its_variants_of_that_tier(self):
        result = self.suite("group")

        self.assertEqual(result.returncode, 0)
        self.assertLessEqual({"first", "second"}, set(result.stdout.splitlines()))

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
        for mistake in "teir = 1", "x.tier = 3", "release.about = ''", "nightly.comand = ''", "x.command = ''":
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

    def test_a_suite_that_hangs_cleans_up_and_fails(self):
        result = self.suite("hangs prints", "--timeout", "3")

        self.assertEqual(result.returncode, 1)
        self.assertIn("FAILED with a timeout", result.stdout)
        self.assertIn("stopped after the timeout: sleep 600", result.stdout)
        self.assertTrue((self.root / "target/cleaned").exists())

    def test_a_long_run_names_the_seed_of_a_failure_and_goes_on(self):
        result = self.nightly("fails unbuilt passes", "--seed", "7")

        self.assertEqual(result.returncode, 1)
        for name in "fails", "unbuilt":
            self.assertIn(f"make test-nightly NAME={name}.nightly ARGS='--exact --seed 7'", result.stdout)
        self.assertIn("passes.nightly: passed", result.stdout)

    def test_a_suite_without_a_long_run_is_refused_as_one(self):
        self.assertIn("use `make suite NAME=prints.big`", self.nightly("prints.big").stderr)

    def test_lanes_run_suites_together_except_one_that_runs_alone(self):
        # The first two suites meet at a pipe, so neither can end without the other.
        result = self.nightly("sends receives measures", "--lanes", "3")

        for outcome in "sends.nightly: passed", "receives.nightly: FAILED", "measures.nightly: passed":
            self.assertIn(outcome, result.stdout)

    def test_the_release_set_repeats_only_what_has_not_passed_on_this_commit(self):
        self.release_set(good="true", bad="test -e target/fixed")
        result = self.release()
        self.assertEqual(result.returncode, 1)
        self.assertIn("NOT READY: `make test-release` runs these again: bad.", result.stdout)

        (self.root / "target/fixed").touch()
        result = self.release()
        self.assertEqual((result.returncode, self.runs()), (0, ["good", "bad", "bad"]))
        self.assertRegex(result.stdout, "bad .* only in attempt 2")
        self.assertEqual(len(list(self.root.glob("target/release-tests/bad.*-1.log"))), 1)

        self.commit_all()
        self.assertNotIn("attempt", self.release().stdout)
        self.assertEqual(self.runs()[3:], ["good", "bad"])

    def test_a_seed_that_has_failed_stays_until_it_passes(self):
        self.release_set(rare="test $START != 7 -o -e target/fixed")
        self.release("--seed", "7")
        self.assertIn("must pass first", self.release("--seed", "8").stderr)
        self.commit_all()
        self.assertEqual(self.release().returncode, 1)

        (self.root / "target/fixed").touch()
        self.commit_all()
        self.assertIn("with seed 7:", self.release().stdout)
        self.commit_all()
        self.assertNotIn("with seed 7:", self.release().stdout)

    def test_a_terminated_release_run_stops_its_suite_and_resumes_there(self):
        self.release_set(first="true", second=f"test -e target/cleaned || {{ {SUITES['waits'][0]}; }}")
        self.terminate_when_started("release", "--lanes", "1")

        result = self.release()
        self.assertEqual((result.returncode, self.runs()), (0, ["first", "second", "second"]))
        self.assertRegex(result.stdout, "second .* passed after an interruption")
        self.assertEqual(len(list(self.root.glob("target/release-tests/second.*-[12].log"))), 2)

    def test_a_commit_keeps_its_failed_seed_after_a_later_one_has_passed(self):
        self.release_set(rare="test $START != 7 -o -e fixed")
        self.release("--seed", "7")
        (self.root / "fixed").touch()
        self.call("git", "add", "fixed")
        self.commit_all()
        self.assertEqual(self.release().returncode, 0)

        self.call("git", "checkout", "HEAD^")

        self.assertRegex(self.release().stdout, "(?s)with seed 7:.*NOT READY")

    def test_the_release_set_tests_the_binary_that_ships(self):
        self.release_set(served='test "$FOLKMOOT" -ef target/package/folkmoot')
        self.assertEqual(self.release(FOLKMOOT="/bin/true").returncode, 0)

    def test_a_second_release_run_is_refused(self):
        self.release_set(nested=f"! {shlex.join(RUNNER)} release 2> target/refusal")

        self.assertEqual(self.release().returncode, 0)
        self.assertIn("already running", (self.root / "target/refusal").read_text())

    def test_a_failed_build_keeps_its_log_and_does_not_blame_the_seed(self):
        self.release_set(first="true")
        with self.definitions.open("a") as file:
            print("needs = ['broken']", file=file)
        self.release_set(second="true")

        self.assertIn("FAILED with an error in its build", self.release("--seed", "7").stdout)
        self.assertIn("broken] Error 1", (self.root / "target/release-tests/first.build.log").read_text())
        self.assertIn("with seed 8:", self.release("--seed", "8").stdout)

    def test_an_edit_that_was_undone_cannot_be_released(self):
        self.release_set(edits="echo >> Makefile; git checkout Makefile")

        self.assertIn("FAILED with a change of the working tree", self.release().stdout)

    def test_a_changed_tree_cannot_be_released(self):
        self.release_set(edits="echo >> Makefile")

        self.assertIn("FAILED with a change of the working tree", self.release().stdout)
        self.assertIn("commit or stash", self.release().stderr)

    def test_options_of_make_do_not_hide_a_failure(self):
        for variable in "MAKEFLAGS", "GNUMAKEFLAGS":
            self.assertEqual(self.nightly("fails", **{variable: "-i"}).returncode, 1, variable)

    def test_the_callers_variables_do_not_shrink_a_nightly_suite(self):
        result = self.nightly("passes", SIZE="small", ARGS="-k nothing")
        self.assertEqual(result.returncode, 0, result.stdout)


class RealSuites(unittest.TestCase):
    """Finds mistakes in suites that rarely run."""

    def setUp(self):
        self.suites = suites.of_tiers(suites.load(), suites.TIERS)

    def test_every_need_is_a_make_target(self):
        needs = {need for suite in self.suites for need in suite.needs}
        subprocess.run(["make", "--dry-run", *needs], cwd=ROOT, stdout=subprocess.DEVNULL, check=True)

    def test_every_command_is_valid_bash(self):
        for command in {suite.command for suite in self.suites}:
            subprocess.run(["bash", "-n", "-c", command], check=True)

    def test_each_suite_is_in_one_job_which_has_root_only_if_it_needs_it(self):
        found = [(name, job["root"]) for job in jobs.divide(self.suites) for name in job["suites"].split()]
        self.assertCountEqual(found, [(suite.name, suite.root) for suite in self.suites])

    def test_all_workflows_pin_the_same_rust(self):
        workflows = (ROOT / ".github/workflows").iterdir()
        versions = {re.search(r"\n  RUSTUP_TOOLCHAIN: ([\d.]+)\n", path.read_text())[1] for path in workflows}
        self.assertEqual(len(versions), 1)

    def test_the_repository_names_only_suites_that_exist(self):
        pattern = r"(make (suite|test-nightly) NAME=|--names )('[^'$]+'|[a-z*][a-z0-9.*-]*[a-z0-9*])"
        command = ["git", "grep", "-ohE", pattern, "--", ".", ":!testing/runner"]
        lines = subprocess.check_output(command, cwd=ROOT, text=True).replace("--names ", "=").splitlines()
        everything = dict.fromkeys(f"folkmoot-{name}" for name in ("core", "python", "node", "ffi"))
        lines += [f"={name}" for name in runpy.run_path(f"{ROOT}/scripts/check")["suites"](everything, ["sdk-go/"])]
        for line in lines:
            with self.subTest(line):
                select = suites.select_long if "test-nightly" in line else suites.select
                self.assertTrue(select(suites.load(), line.partition("=")[2].strip("'").split()))


if __name__ == "__main__":
    unittest.main()
