"""The library's imports run one way. These tests need no database."""

import ast
from importlib.util import resolve_name
from pathlib import Path

import pg_outbox

ROOT = Path(pg_outbox.__file__).parent
# A module may import its own folder, and those with a lower number. The public modules are above all of these.
LAYERS = {"_core": 0, "_driver": 1, "_executor": 2, "_worker": 3, "_adapters": 3}
PUBLIC = max(LAYERS.values()) + 1


def imports_of(path):
    """Yields the full names of all that the file imports, also inside functions and for type checkers."""
    package = ".".join(path.parent.relative_to(ROOT.parent).parts)
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            module = resolve_name("." * node.level + (node.module or ""), package)
            yield from (f"{module}.{alias.name}" for alias in node.names)


def may_import(folder, name):
    package, _, rest = name.partition(".")
    imported = rest.partition(".")[0]
    return package != "pg_outbox" or imported == folder or LAYERS.get(imported, PUBLIC) < LAYERS[folder]


def test_each_private_module_is_in_a_layer():
    assert {path.name for path in ROOT.glob("_[a-z]*")} == LAYERS.keys()


def test_a_folder_imports_only_from_the_layers_below_it():
    wrong = [
        f"{path.relative_to(ROOT)} imports {name}"
        for folder in LAYERS
        for path in (ROOT / folder).rglob("*.py")
        for name in imports_of(path)
        if not may_import(folder, name)
    ]
    assert wrong == []
