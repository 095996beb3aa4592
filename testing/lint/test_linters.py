"""Negative control: the linters of each language pass a clean file, and find a planted fault."""

import pytest
from linters import LINTERS
from others import language_of

PYTHON = '"""Counts."""\n\n\ndef double(count: int) -> int:\n    return 2 * count\n'
GO = 'package main\n\nimport "fmt"\n\nfunc main() {\n\tfmt.Printf("%d\\n", 1)\n}\n'
JAVASCRIPT = "export const size = 'text'.length\n"
SVELTE = '<script lang="ts">\nconst size = 1\n</script>\n\n<p>{size}</p>\n'
JAVA = 'class Tool {\n  boolean isEmpty(String text) {\n    return text.equals("");\n  }\n}\n'
# A file, its clean content, and a text with its faulty replacement.
CASES = [
    ("tool.py", PYTHON, "\n\n\ndef", "\n\nimport os\n\n\ndef"),
    ("tool.py", PYTHON, "count: int", "count"),
    ("tool", "#!/usr/bin/env python3\n" + PYTHON, "-> int", "-> bytes"),
    ("main.go", GO, "%d", "%s"),
    ("main.go", GO, "func main", "func unused() {}\n\nfunc main"),
    ("tool.mjs", JAVASCRIPT, "length", "lenght"),
    ("tool.test.mjs", JAVASCRIPT, "export", "debugger\nexport"),
    ("Tool.svelte", SVELTE, "const", "debugger\nconst"),
    ("tool", '#!/bin/sh\necho "$1"\n', '"$1"', "$1"),
    ("Tool.java", JAVA, 'text.equals("")', 'text == ""'),
    ("Tool.kt", "fun double(count: Int): Int = 2 * count\n", "fun", "import java.util.*\n\nfun"),
    ("tool.rb", "def one\n  1\nend\n", "  1", "  unused = 1"),
]


@pytest.mark.parametrize(("name", "clean", "old", "new"), CASES, ids=[case[0] for case in CASES])
def test_only_the_planted_fault_is_found(tmp_path, name, clean, old, new):
    (tmp_path / "go.mod").write_text("module example.org/tool\n\ngo 1.24\n")
    (tmp_path / "older.go").write_text("package main\n\nfunc unusedInAnOlderFile() {}\n")
    path = tmp_path / name

    def findings(content):
        path.write_text(content)
        return list(LINTERS[language_of(path)]([path]))

    assert findings(clean) == []
    assert name in "".join(findings(clean.replace(old, new)))
