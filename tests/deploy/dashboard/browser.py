"""A visit in the browser, and checks of how any page looks and reads."""

import re
import sys
import time
from contextlib import contextmanager
from pathlib import Path

from nodes import GUARD_S

SHOTS = Path(sys.argv[3])
FLAGS = [
    "--headless",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--no-proxy-server",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
]
CONTRAST_MIN = 4.5
# What the browser writes to the console of an answer that is an error, or of none.
REFUSED = r"Failed to load resource: .*status of (401|403)"
FAILED = r"Failed to load resource: .*status of (404|503)"
UNREACHED = r"Failed to load resource: net::ERR_(CONNECTION_REFUSED|CONNECTION_RESET|EMPTY_RESPONSE)"

TOLD_OF_VIOLATIONS = """addEventListener("securitypolicyviolation",
    event => console.error("against the policy: " + event.violatedDirective));"""


class Visit:
    """A page, and all that it asked for and complained of."""

    def __init__(self, browser, url, expected=(), prepare=None, **options):
        self.url, self.expected = url, list(expected)
        self.requests, self.complaints = [], []
        self.context = browser.new_context(**({"viewport": {"width": 1440, "height": 900}} | options))
        self.context.set_default_timeout(GUARD_S * 1000)
        self.context.add_init_script(TOLD_OF_VIOLATIONS)
        self.page = self.context.new_page()
        self.page.on("request", lambda request: self.requests.append(request.url))
        self.page.on("console", self.heard)
        self.page.on("pageerror", lambda error: self.complaints.append(f"exception: {error}"))
        if prepare:
            prepare(self.page)
        self.page.goto(url)

    def heard(self, message):
        if message.type in ("error", "warning"):
            self.complaints.append(message.text)

    def close(self):
        """Ends the visit: nothing was asked of others, and nothing complained of but the expected."""
        self.context.close()
        strange = [url for url in self.requests if not url.startswith((self.url, "data:"))]
        assert not strange, f"asked elsewhere: {strange}"
        unexpected = [
            words for words in self.complaints if not any(re.search(known, words) for known in self.expected)
        ]
        assert not unexpected, f"the console says: {unexpected}"


@contextmanager
def visit(*args, **options):
    here = Visit(*args, **options)
    try:
        yield here.page, here
    except BaseException:
        try:
            here.page.screenshot(path=SHOTS / "failed.png", full_page=True)
        finally:
            here.context.close()
        raise
    here.close()


def until(page, what, holds):
    """Waits for what no locator can express."""
    deadline = time.monotonic() + GUARD_S
    while not holds():
        assert time.monotonic() < deadline, f"in vain: {what}"
        page.wait_for_timeout(50)


CONTRASTS = """() => {
    const parts = colour => { const all = colour.match(/[\\d.]+/g).map(Number); return all.length < 4 ? [...all, 1] : all; };
    const light = colour => {
        const [r, g, b] = colour.map(part => (part /= 255) <= .04045 ? part / 12.92 : ((part + .055) / 1.055) ** 2.4);
        return .2126 * r + .7152 * g + .0722 * b;
    };
    const worst = [];
    const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
    while (texts.nextNode()) {
        const element = texts.currentNode.parentElement;
        if (!texts.currentNode.data.trim() || ["SCRIPT", "STYLE"].includes(element.tagName)) continue;
        if (!element.checkVisibility() || element.closest(".unseen, .skip")) continue;
        let behind = element;
        while (behind && parts(getComputedStyle(behind).backgroundColor)[3] === 0) behind = behind.parentElement;
        const back = light(parts(getComputedStyle(behind || document.documentElement).backgroundColor));
        const front = light(parts(getComputedStyle(element).color));
        const contrast = (Math.max(front, back) + .05) / (Math.min(front, back) + .05);
        worst.push([contrast, texts.currentNode.data.trim().slice(0, 40)]);
    }
    return worst.sort((one, other) => one[0] - other[0]);
}"""


def is_legible(page, name):
    """In both colour schemes, wide, at 200 % and at 320 px."""
    backgrounds = set()
    for scheme in ("light", "dark"):
        page.emulate_media(color_scheme=scheme)
        contrasts = page.evaluate(CONTRASTS)
        assert len(contrasts) > 5, contrasts
        assert contrasts[0][0] >= CONTRAST_MIN, f"{name}, {scheme}: {contrasts[:5]}"
        backgrounds.add(page.evaluate("getComputedStyle(document.documentElement).backgroundColor"))
        for width in (1440, 720, 320):
            page.set_viewport_size({"width": width, "height": 900})
            page.screenshot(path=SHOTS / f"{name}-{scheme}-{width}.png", full_page=True)
            across = page.evaluate("document.documentElement.scrollWidth")
            assert across <= width, f"{name} is {across} px wide where {width} are"
    assert len(backgrounds) == 2, "dark is not light"
    page.emulate_media(color_scheme="light")
    page.set_viewport_size({"width": 1440, "height": 900})


FOCUSED = """() => {
    const at = document.activeElement, style = getComputedStyle(at);
    return { name: at.getAttribute("aria-label") || at.innerText || at.id, tag: at.tagName,
             outlined: style.outlineStyle !== "none" && parseFloat(style.outlineWidth) >= 2 };
}"""


def tab_through(page, count_max=40):
    """What the tab key reaches from the start of the page, in order."""
    # A click on nothing, so that the next tab starts from there.
    page.mouse.click(2, 2)
    reached = []
    for _ in range(count_max):
        page.keyboard.press("Tab")
        at = page.evaluate(FOCUSED)
        if at["tag"] == "BODY" or (reached and at["name"] == reached[0]):
            break
        assert at["outlined"], f"the focus on {at['name']} is not seen"
        reached.append(at["name"])
    return reached
