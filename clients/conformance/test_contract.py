"""Each rule in docs/internals/libraries.md is the docstring of a scenario, and each scenario has a rule."""

import ast
import re

from worker import HERE, ROOT

NOT_SCENARIOS = {
    "test_bank.py",
    "test_chart_tls.py",
    "test_contract.py",
    "test_examples.py",
    "test_first_programs.py",
    "test_printed_outages.py",
    "test_quorum_changes.py",
    "test_recipes.py",
    "test_reference_client.py",
    "test_runbooks.py",
    "test_script.py",
    "test_script_migration.py",
    "test_upgrade.py",
}


def test_the_rules_are_the_scenarios():
    page = (ROOT / "docs/internals/libraries.md").read_text()
    rules = re.findall(r"^\* (.*)", page[: page.index("## The differences")], re.MULTILINE)
    files = [file for file in HERE.glob("test_*.py") if file.name not in NOT_SCENARIOS]
    functions = [node for file in files for node in ast.parse(file.read_text()).body if type(node) is ast.FunctionDef]
    scenarios = {ast.get_docstring(each) or each.name for each in functions if each.name.startswith("test_")}
    assert rules and scenarios == set(rules)
