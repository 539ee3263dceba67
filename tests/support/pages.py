"""The pages of documentation, and the commands that they tell their readers to run.

Commands stand in indented blocks, everything else is fenced with its language. Where lines begin
with `$ `, these are commands, and what follows each is what it prints, with `…` for anything.
A comment before a block says what is not seen in it:

    <!-- given: COMMAND -->       what the reader has running already
    <!-- not run: WHY; WHAT -->   why no test runs it as it stands, and what is run instead

The latter above the heading of a page holds for all of it.
"""

import pathlib
import re
import shlex

ROOT = pathlib.Path(__file__).resolve().parents[2]
PAGES = [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md")),
         *(ROOT / page for page in ("CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md", "perf/method.md", "tests/README.md")),
         *(ROOT / folder / "README.md" for folder in ("chart/hypercache", "perf", "fuzz", "tests/deploy/kubernetes", "tests/deploy/runbooks"))]

FENCED = re.compile(r"^( *)```.*?^\1```$", re.DOTALL | re.MULTILINE)
BLOCK = re.compile(r"(?<=\n\n)(?: {4}.*\n|\n(?= {4}))+")
NOTE = r"<!-- (given|not run): ((?:(?!-->).)+) -->\s*"


class Command:
    def __init__(self, place, text, notes):
        self.place, self.text, self.prints = place, text, None
        self.given, self.not_run = notes.get("given"), notes.get("not run")

    def goes_on(self):
        """Whether the next line belongs to it."""
        document = re.search(r"<<'?(\w+)", self.text)
        return self.text.endswith("\\") or document and not self.text.endswith("\n" + document[1])


def commands(page):
    """The commands of a page, in order."""
    found = []
    text = FENCED.sub(lambda fenced: "\n" * fenced[0].count("\n"), page.read_text())
    of_page = notes(re.match(NOTE, text, re.DOTALL))
    for block in BLOCK.finditer(text):
        before = text[: block.start()]
        of_block = of_page | notes(re.search(NOTE + r"\Z", before, re.DOTALL))
        lines = block[0].replace("\n    ", "\n").removeprefix("    ").splitlines()
        shows_prints = any(line.startswith("$ ") for line in lines)
        last = None
        for number, line in enumerate(lines, before.count("\n") + 1):
            if last and last.goes_on():
                last.text += "\n" + line
            elif shows_prints and not line.startswith("$ "):
                last.prints = (last.prints or "") + line + "\n"
            elif line and not line.startswith("#"):
                last = Command(f"{page.relative_to(ROOT)}:{number}", line.removeprefix("$ "), of_block)
                found.append(last)
    return found


def words(command):
    return shlex.split(command.replace("\\\n", ""))


def helm_install(page, example):
    """The words of the page's one command that installs this example of the chart."""
    (found,) = (words(it.text) for it in commands(ROOT / page) if it.text.startswith("helm install") and example in it.text)
    return found


def fenced(page, language):
    """The one block of a page in this language."""
    (found,) = re.findall(rf"^```{language}\n(.*?)^```$", (ROOT / page).read_text(), re.DOTALL | re.MULTILINE)
    return found


def notes(found):
    return {found[1]: " ".join(found[2].split())} if found else {}


def anchors(page):
    """The names of the headings of a page, as links have them."""
    headings = re.findall(r"^#+ (.+)$", FENCED.sub("", page.read_text()), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading).lower().replace(" ", "-") for heading in headings}


def broken_links(page):
    """The links of a page that lead to no file or heading of this tree."""
    for target in re.findall(r"\]\(([^():]+)\)", page.read_text()):
        path, _, heading = target.partition("#")
        there = page.parent / path if path else page
        if not there.exists() or heading and heading not in anchors(there):
            yield f"{page.relative_to(ROOT)}: a link leads nowhere: {target}"
