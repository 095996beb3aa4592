"""A short run of `wrong_volumes.py`: operator errors that once lost all data, and a few generated ones."""

import pytest
from wrong_volumes import Machines, Mistake, Origin, Trial, generate

IMPORTED = Origin("imported", is_finished=False)
KNOWN = {
    "an import on one member": Mistake(IMPORTED, (IMPORTED, None, None), flags=("--auto-repair",)),
    "all volumes lost beside backups": Mistake(Origin("new"), (None, None, None), has_backups=True),
}


@pytest.mark.parametrize("name", KNOWN)
def test_a_known_mistake_loses_nothing(site, name):
    trial = Trial(Machines(site), KNOWN[name])
    trial.run()
    assert not trial.may_bootstrap


@pytest.mark.parametrize("seed", [8, 18])
def test_a_generated_mistake_loses_nothing(site, seed):
    Trial(Machines(site), generate(seed)).run()
