"""Puts a probe before one statement in each of a random sample of the server's functions.

    def post(self):                       def post(self):
        self._debit()           ──▶           self._debit()
                                              _simulation_probe("writer.core.x:12")
        self._credit()                        self._credit()

Each chosen function is compiled again, and gets the new code for one run. Unlike a tracer, this
doesn't slow the other functions down, and chooses the same statements on every version of Python.
"""

import ast
import inspect
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import cached_property
from importlib import import_module
from pathlib import Path
from random import Random
from types import CodeType, FunctionType
from typing import Final

_ROOT: Final = Path(__file__).parents[2]
_SIMULATED: Final = (
    "contracts",
    "backup/service",
    "backup/history",
    "infra",
    "proxy/gateway",
    "proxy/live",
    "reader",
    "writer",
)
"""The packages whose code the simulated processes run."""
_PROBE: Final = "_simulation_probe"
_LAST_RESORT: Final = "infra.fail_stop._guarded"
"""The function that aborts after a task's error. It gets no probe, because no code could catch an
error that is injected just before the abort."""


@contextmanager
def probing_statements(label: str, share: float, probe: Callable[[str], None]) -> Iterator[None]:
    """Make a share of all functions call `probe("module:line")`. `label` seeds the choice."""
    with ExitStack() as stack:
        for name, (member, function) in _functions().items():
            if hasattr(member, "cache_clear"):
                member.cache_clear()  # or earlier runs would decide whether the function runs
            if Random(f"{label} {name}").random() < share:
                stack.enter_context(probing(function, Random(f"{label} in {name}"), probe))
        yield


@contextmanager
def probing(function: FunctionType, rng: Random, probe: Callable[[str], None]) -> Iterator[None]:
    """Make a function call `probe` before a random one of its statements that can fail."""
    original = function.__code__
    lines, first_line = inspect.getsourcelines(original)
    # A method needs its class around it, for `super()` and for the type parameters that it uses.
    parameters = ", ".join(name for name in original.co_freevars if name != "__class__")
    brackets = f"[{parameters}]" if parameters else ""
    class_name = original.co_qualname.split(".")[-2:-1]
    header = [f"class {name}{brackets}:\n" for name in class_name]
    padding = "\n" * (first_line - 1 - len(header))  # keeps the line numbers
    tree = ast.parse("".join([padding, *header, *lines]))
    definition = next(
        node for node in ast.walk(tree) if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
    )
    if sites := list(_fallible_statements(definition)):
        block, statement = rng.choice(sites)
        site = ast.Constant(f"{function.__module__}:{statement.lineno}")
        call = ast.Expr(ast.Call(ast.Name(_PROBE, ast.Load()), [site], []))
        ast.fix_missing_locations(ast.copy_location(call, statement))
        block.insert(block.index(statement), call)
        module = compile(tree, original.co_filename, "exec")
        code = next(each for each in _nested(module) if each.co_qualname == original.co_qualname)
        function.__globals__[_PROBE] = probe
        function.__code__ = code
    try:
        yield
    finally:
        function.__code__ = original
        # The probe would keep its whole run in memory. It is replaced instead of deleted, because
        # a suspended coroutine may still call it.
        function.__globals__[_PROBE] = lambda _site: None


def _nested(code: CodeType) -> Iterator[CodeType]:
    """Yield the code of all scopes inside `code`. Type parameters have a scope of their own."""
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield constant
            yield from _nested(constant)


def _fallible_statements(definition: ast.AST) -> Iterator[tuple[list[ast.stmt], ast.stmt]]:
    """Yield each statement that calls something, with the block that holds it."""
    for node in ast.walk(definition):
        for field in ("body", "orelse", "finalbody"):
            block = getattr(node, field, None)
            if isinstance(block, list):
                yield from ((block, each) for each in block if _calls(each))


def _calls(node: ast.AST) -> bool:
    """Return whether a statement has a call, leaving out the statements that it encloses."""
    parts = (each for each in ast.iter_child_nodes(node) if not isinstance(each, ast.stmt))
    return isinstance(node, ast.Call) or any(map(_calls, parts))


def _functions() -> dict[str, tuple[object, FunctionType]]:
    """Return all functions and methods by name, each with and without its decorators."""
    found = {}
    for path in sorted(path for each in _SIMULATED for path in (_ROOT / each).rglob("[!_]*.py")):
        module = import_module(".".join(path.relative_to(_ROOT).with_suffix("").parts))
        classes = [each for each in vars(module).values() if isinstance(each, type)]
        for member in (each for owner in (module, *classes) for each in vars(owner).values()):
            function = _undecorated(member)
            if function and function.__code__.co_filename == module.__file__:
                found[f"{module.__name__}.{function.__qualname__}"] = member, function
    del found[_LAST_RESORT]
    return found


def _undecorated(member: object) -> FunctionType | None:
    """Return the function behind a name, unless it can't raise to a caller or has no statements."""
    if isinstance(member, property):
        member = member.fget
    elif isinstance(member, cached_property):
        member = member.func
    while hasattr(member, "__wrapped__"):
        member = member.__wrapped__
    if not isinstance(member, FunctionType) or "<" in member.__code__.co_qualname:
        return None
    # Python 3.14 compiles a class's annotations into a function.
    return None if member.__code__.co_name in {"__del__", "__annotate__"} else member
