"""Tests the comparison on the host. A unit test of the testbed runs this file."""

import unittest
from pathlib import Path

import stressors
from verdict import Result, check_away, check_outside, compare, parse, sample

MANUAL = Path(__file__).parents[3] / "docs/reference/differences.md"
HEADER = "| difference | runs | tests |\n|---|---|---|\n"


def is_accepted(run, test, outcome):
    listed = parse(HEADER + "| `text` | away, moves | `a.*`, `b` |\n\nMore text.\n")
    return not compare(run, [Result(test, outcome)], {test: "pass"}, listed)


class Tests(unittest.TestCase):
    def test_an_unlisted_test_must_have_the_same_outcome(self):
        self.assertTrue(is_accepted("away", "text", "pass"))
        self.assertFalse(is_accepted("away", "text", "fail"))
        self.assertFalse(is_accepted("away", "b2", "skip"))

    def test_a_difference_applies_only_to_its_runs(self):
        self.assertTrue(is_accepted("away", "a.one", "fail"))
        self.assertTrue(is_accepted("moves", "b", "skip"))
        self.assertFalse(is_accepted("balanced", "b", "fail"))

    def test_a_listed_test_must_not_hang_or_crash(self):
        self.assertFalse(is_accepted("away", "b", "hang"))
        self.assertFalse(is_accepted("away", "b", "crash"))

    def test_tests_must_work_outside_a_job(self):
        passed = [Result("a", "pass")] * 2
        self.assertFalse(check_outside([*passed, Result("b", "skip")]))
        for results in ([], [Result("b", "skip")], [*passed, Result("b", "fail")]):
            self.assertTrue(check_outside(results))

    def test_tests_must_run_away_from_home(self):
        stayed, returned = (Result("a", "pass", "", True, it) for it in (True, False))
        self.assertFalse(check_away([stayed, stayed, returned]))
        self.assertTrue(check_away([stayed, stayed, Result("b", "pass")]))
        self.assertTrue(check_away([stayed, returned]))
        self.assertFalse(check_away([stayed, returned], is_sample=True))
        self.assertTrue(check_away([returned], is_sample=True))

    def test_a_test_that_has_not_run_outside_is_reported(self):
        self.assertTrue(compare("moves", [Result("a", "pass")], {}, []))

    def test_each_test_runs_outside_and_in_one_job(self):
        tests = list("abcdefghi")
        self.assertEqual(sample("outside", tests, "1"), tests)
        away, moves, balanced = (sample(run, tests, "1") for run in ("away", "moves", "balanced"))
        self.assertEqual((len(away), len(moves), sorted(away + moves + balanced)), (3, 3, tests))
        self.assertEqual(moves, sorted(moves))
        self.assertNotEqual(moves, sample("moves", tests, "2"))

    def test_a_malformed_row_is_an_error(self):
        for row in ("| text | abroad | `a` |", "| text | away | a |", "| away | `a` |"):
            self.assertRaises(ValueError, parse, HEADER + row)

    def test_the_manual_names_stressors_or_classes_and_no_whole_modules(self):
        known = stressors.load(stressors.GROUPS)
        for pattern, _ in parse(MANUAL.read_text()):
            if pattern not in known:
                self.assertRegex(pattern, r"^_?test_\w+\.\*?\w")


if __name__ == "__main__":
    unittest.main()
