#!/usr/bin/env python3
"""Tests scripts/soak and scripts/parts in a small repository, whose parts pass, fail or hang on purpose."""

import os
import runpy
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

SCRIPTS = Path(__file__).resolve().parent
SOAK = runpy.run_path(str(SCRIPTS / "soak"))
Part = SOAK["Part"]

MAKEFILE = """
SIZE ?= full
soak:
\tscripts/soak $(ARGS)
passes:
\ttest "$(SIZE) $(CI) $(ARGS)" = "full 1 "
fails:
\tmkdir -p core/proptest-regressions && touch core/proptest-regressions/tree.txt && false
edits:
\techo >> Makefile
hangs:
\ttrap 'touch target/cleaned; exit' TERM; sleep 600 & wait
rare:
\ttest $(START) != 7 -o -e target/mended
overlaps:
\t! scripts/soak --seed 7 rare
waits:
\ttrap 'touch target/cleaned; exit' TERM; sleep 600 & echo > target/started; wait
programs client-tools:
clients:
\tmkdir -p target && mkfifo target/pipe
sends:
\ttest -n "$(CLIENTS_READY)" && echo > target/pipe
receives:
\tcat target/pipe && false
judges:
\ttest -z "$(CLIENTS_READY)" && grep -q 'sends.*passed' testing/soak.md && grep -q 'receives.*FAILED' testing/soak.md
"""


def part(name, latest="never", budget=10):
    return Part(name, name, budget, "never", latest)


class InRepository(unittest.TestCase):
    def setUp(self):
        self.root = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.root)
        for folder in "scripts", "testing":
            (self.root / folder).mkdir()
        for script in "soak", "parts":
            shutil.copy(SCRIPTS / script, self.root / "scripts")

        self.record = self.root / "testing/soak.md"
        names = ["fails", "passes", "edits", "rare", "overlaps", "waits", "sends", "receives"]
        parts = [*map(part, names), Part("judges", "judges", 10, "never", "never", runs_alone=True)]
        self.record.write_text("".join(one.row() + "\n" for one in parts))
        (self.root / "Makefile").write_text(MAKEFILE)
        (self.root / ".gitignore").write_text("target\n")

        self.call("git", "init")
        self.call("git", "add", ".")
        self.commit_all()
        self.commit = self.call("git", "rev-parse", "--short=8", "HEAD").stdout.strip()

    def call(self, *command):
        variables = {"PATH": os.environ["PATH"]}
        return subprocess.run(command, cwd=self.root, env=variables, capture_output=True, text=True, check=False)

    def commit_all(self):
        self.call("git", "-c", "user.name=test", "-c", "user.email=test@example.com", "commit", "-am", "change")

    def recorded(self, name):
        return SOAK["parse"](self.record.read_text())[name]

    def test_a_failure_is_recorded_and_does_not_stop_the_next_part(self):
        result = self.call("scripts/soak", "--seed", "7", "fails", "passes")

        self.assertEqual(result.returncode, 1)
        self.assertIn("make soak ARGS='--seed 7 fails'", result.stdout)
        self.assertTrue(self.recorded("fails").is_failing())
        self.assertEqual(self.recorded("fails").last_green, "never")
        self.assertTrue(self.recorded("passes").last_green.startswith(self.commit))

    def test_a_later_run_reports_a_part_that_still_fails(self):
        self.call("scripts/soak", "fails")
        self.assertIn("fails: not run now, and its latest run failed", self.call("scripts/soak", "passes").stdout)

    def test_only_the_seed_that_failed_ends_a_failure_and_only_on_a_later_commit(self):
        self.call("scripts/soak", "--seed", "7", "rare")
        self.assertEqual(self.call("scripts/soak", "rare").returncode, 1)
        self.assertIn("NOT RECORDED, because seed 7", self.call("scripts/soak", "--seed", "8", "rare").stdout)
        self.assertEqual(self.recorded("rare").failing_seed(), 7)

        (self.root / "target/mended").touch()
        self.assertIn("NOT RECORDED, because it has failed on this commit", self.call("scripts/soak", "rare").stdout)
        self.assertTrue(self.recorded("rare").is_failing())

        self.commit_all()
        self.call("scripts/soak", "rare")
        self.assertFalse(self.recorded("rare").is_failing())

    def test_a_pass_on_an_older_commit_does_not_end_a_failure(self):
        (self.root / ".gitignore").write_text("target\nother\n")
        self.commit_all()
        self.call("scripts/soak", "--seed", "7", "rare")

        self.call("git", "checkout", "HEAD~1")
        (self.root / "target/mended").touch()
        self.assertIn("rare: passed", self.call("scripts/soak", "rare").stdout)
        self.assertTrue(self.recorded("rare").is_failing())

    def test_a_pass_does_not_erase_a_failure_of_an_overlapping_run(self):
        self.call("scripts/soak", "--seed", "8", "overlaps", "rare")
        self.assertEqual(self.recorded("rare").failing_seed(), 7)

    def test_lanes_run_parts_together_except_one_that_runs_alone(self):
        # The first two parts meet at a pipe, so neither can end without the other.
        self.call("scripts/soak", "--lanes", "3", "sends", "receives", "judges")

        self.assertTrue(self.recorded("sends").last_green.startswith(self.commit))
        self.assertTrue(self.recorded("receives").is_failing())
        self.assertTrue(self.recorded("judges").last_green.startswith(self.commit))
        self.assertTrue(self.recorded("judges").runs_alone)

    def test_a_terminated_soak_stops_its_part(self):
        started = self.root / "target/started"
        started.parent.mkdir()
        os.mkfifo(started)
        with subprocess.Popen(["scripts/soak", "waits"], cwd=self.root, stdout=subprocess.DEVNULL) as soak:
            started.read_text()
            soak.terminate()

        self.assertEqual(soak.returncode, 1)
        self.assertTrue((self.root / "target/cleaned").exists())
        self.assertEqual(self.recorded("waits"), part("waits"))

    def test_options_of_make_do_not_hide_a_failure(self):
        for variable in "MAKEFLAGS", "GNUMAKEFLAGS":
            self.assertEqual(self.call("env", f"{variable}=-i", "scripts/soak", "fails").returncode, 1, variable)

    def test_variables_of_the_caller_do_not_shrink_a_part(self):
        result = self.call("make", "soak", "SIZE=small", "ARGS=--seed 7 passes")
        self.assertEqual(result.returncode, 0, result.stdout)

        result = self.call("env", "SIZE=small", "scripts/soak", "passes")
        self.assertEqual(result.returncode, 0, result.stdout)

    def test_a_result_of_a_changed_command_is_not_recorded(self):
        self.record.write_text(self.record.read_text().replace("make fails", "make passes"))
        result = self.call("scripts/soak", "fails")

        self.assertIn("fails: NOT RECORDED", result.stdout)
        self.assertEqual(self.recorded("fails").last_green, "never")

    def test_a_result_of_a_changed_tree_is_not_recorded(self):
        # The first part changes the tree, and the second starts on the changed one.
        result = self.call("scripts/soak", "edits", "passes")

        self.assertEqual(result.returncode, 0, result.stdout)
        self.assertEqual(self.recorded("edits"), part("edits"))
        self.assertEqual(self.recorded("passes"), part("passes"))

    def test_a_malformed_row_is_refused(self):
        for row in "| `passes` | `make passes` | ten |", "|`passes` | `make passes` | 10 |":
            self.record.write_text(f"{row} never | never |\n")
            result = self.call("scripts/soak")

            self.assertEqual(result.returncode, 1)
            self.assertIn("testing/soak.md:1", result.stderr)

    def test_a_part_that_hangs_cleans_up_and_fails(self):
        result = self.call("scripts/parts", "--timeout", "3", "hangs")

        self.assertEqual(result.returncode, 1)
        self.assertIn("FAILED with a timeout", result.stdout)
        self.assertTrue((self.root / "target/cleaned").exists())


class Selection(unittest.TestCase):
    def selected(self, parts):
        """Returns the names that run in an hour, if each part takes as long as expected."""
        seconds = 0
        names = []
        for chosen in SOAK["oldest"](parts, 60, clock=lambda: seconds):
            seconds += chosen.expected_minutes() * 60
            names.append(chosen.name)
        return names

    def test_the_oldest_parts_that_fit_run_first(self):
        parts = [
            part("newest", "2026-03-01 10:00, passed, 20 min, seed 1"),
            part("too-long", "2026-02-01 10:00, passed, 40 min, seed 1"),
            part("old", "2026-01-01 10:00, passed, 25 min, seed 1"),
            part("new"),
        ]
        self.assertEqual(self.selected(parts), ["new", "old", "newest"])

    def test_a_part_longer_than_the_hour_runs_when_it_is_the_oldest(self):
        parts = [part("long", budget=120), part("short", "2026-01-01 10:00, passed, 1 min, seed 1")]
        self.assertEqual(self.selected(parts), ["long"])

    def test_a_broken_part_does_not_take_the_turn_of_the_others(self):
        broken = part("broken", "2026-03-01 10:00, **FAILED** on 0123abcd, 90 min, seed 1", budget=90)
        healthy = part("healthy", "2026-01-01 10:00, passed, 5 min, seed 1")
        self.assertEqual(self.selected([broken, healthy]), ["healthy"])


if __name__ == "__main__":
    unittest.main()
