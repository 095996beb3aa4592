import pytest
from stage import Stage


@pytest.fixture
def stage(request, tmp_path):
    """A running store, without an agent. The parameter is `folkmoot` or `etcd`."""
    with Stage(tmp_path, getattr(request, "param", "folkmoot")) as stage:
        yield stage
        stage.print_logs()
