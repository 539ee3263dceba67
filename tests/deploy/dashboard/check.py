"""What ./run does in a browser: check.py NODE CHROMIUM SCREENSHOTS [SCENARIO ...]"""

import random
import re
import signal
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

import figures
from browser import FAILED, FLAGS, REFUSED, SHOTS, UNREACHED, is_legible, tab_through, until, visit
from install import OPTIONS
from nodes import GUARD_S, MANAGEMENT, PEERS, REDIS, Cluster
from nodes import until as until_true
from protocols import Redis, ask_http
from playwright.sync_api import expect, sync_playwright
from surroundings import HOT_KEY, Shop, SteadyShop, port_forward, put, tls_settings

BINARY, CHROMIUM = sys.argv[1], sys.argv[2]
MARKUP = "<img src=x onerror=alert(1)>"


def headline(page):
    return page.locator("#word")


def region(page, name):
    return page.get_by_role("region", name=name, exact=True)


def row(page, table, name):
    """The row that a header cell names, in the table of a region."""
    cell = page.get_by_role("rowheader", name=name, exact=True)
    return region(page, table).get_by_role("row").filter(has=cell)


def number(text):
    found = re.search(r"\d[\d.,]*", text)
    return float(found[0].replace(",", "")) if found else 0


def cell(page, table, name, column):
    expect(row(page, table, name)).to_be_visible()
    heads = region(page, table).get_by_role("columnheader").all_inner_texts()
    return row(page, table, name).locator("th, td").nth(heads.index(column))


def figure(page, *place):
    return number(cell(page, *place).inner_text())


def tile(page, label):
    return page.locator(".tile", has=page.get_by_role("heading", name=label, exact=True))


def look_up(page, key, namespace=""):
    page.get_by_role("textbox", name="Key", exact=True).fill(key)
    page.get_by_role("textbox", name="Namespace").fill(namespace)
    page.get_by_role("button", name="Look up").click()


# Records every headline, and every tile whose value is above its peak, however briefly they are shown.
WATCH = """() => {
    const scale = { K: 1e3, M: 1e6, KiB: 2 ** 10, MiB: 2 ** 20, ns: 1e-9, "µs": 1e-6, ms: 1e-3 };
    const amount = text => {
        const [, digits, unit] = /([\\d.,]+)\\u202f?([A-Za-zµ]*)/.exec(text) ?? [];
        return digits ? Number(digits.replaceAll(",", "")) * (scale[unit] ?? 1) : -1;
    };
    window.seen = { headlines: [], abovePeak: [], tiles: 0 };
    new MutationObserver(() => {
        const word = document.getElementById("word").textContent;
        if (seen.headlines.at(-1) !== word) seen.headlines.push(word);
        for (const tile of document.querySelectorAll(".tile")) {
            const [value, peak] = [".big", ".peak"].map(part => amount(tile.querySelector(part).textContent));
            seen.tiles += value > 0;
            if (value > peak) seen.abovePeak.push(tile.textContent);
        }
    }).observe(document.querySelector("main"), { childList: true, characterData: true, subtree: true });
}"""


# A cluster in use.


def shows_the_members(page):
    expect(headline(page)).to_have_text("Healthy")
    expect(page).to_have_title(re.compile("Healthy"))
    expect(page.locator("#about")).to_have_text("3 members, seen from n1")
    expect(page.locator("#fresh")).to_have_text("Live")
    for name in ("n1", "n2", "n3"):
        expect(cell(page, "Members", name, "State")).to_have_text("alive")
        expect(cell(page, "Members", name, "Memory")).to_contain_text("of 16\u202fMiB")
    page.evaluate(WATCH)


def shows_the_load_of_other_members(page):
    """No client talks to the node that serves the page."""
    for name in ("n2", "n3"):
        until(page, f"{name} has requests", lambda name=name: figure(page, "Members", name, "Requests /s") > 0)
        for column in ("p50", "p99"):
            expect(cell(page, "Members", name, column)).to_have_text(re.compile(r"[\d.]+\u202f(ns|µs|ms|s)$"))
    expect(cell(page, "Members", "n1", "Requests /s")).to_have_text("0")

    def adds_up():
        total = number(tile(page, "Requests").locator(".big").inner_text())
        return abs(total - sum(figure(page, "Members", name, "Requests /s") for name in ("n2", "n3"))) <= 1

    until(page, "the total is the sum of the members", adds_up)
    for label in ("Hit ratio", "Latency, p99", "Memory", "Errors"):
        until(page, label, lambda label=label: number(tile(page, label).locator(".big").inner_text()) > 0)
    chart = page.get_by_role("img", name=re.compile(r"Requests, last .+: peak"))
    until(page, "the chart has a line", lambda: "L" in chart.locator("path").last.get_attribute("d"))


def shows_who_uses_the_cache(page):
    for name in ("0", "sessions", "search"):
        expect(row(page, "Namespaces", name)).to_be_visible()
        until(page, f"{name} is read", lambda name=name: figure(page, "Namespaces", name, "Reads /s") > 0)
    expect(cell(page, "Largest prefixes", "product:", "Namespace")).to_have_text("0")
    expect(row(page, "Hot keys", HOT_KEY)).to_be_visible()
    for protocol in ("redis", "http"):
        expect(region(page, "Busiest clients").get_by_role("cell", name=protocol)).to_be_visible()
    expect(region(page, "Commands").get_by_role("rowheader").first).to_have_text("xadd")
    assert figure(page, "Commands", "xadd", "Refused") > 0
    expect(region(page, "Slow requests").get_by_role("cell", name=re.compile("^n[23]$")).first).to_be_visible()
    expect(page.get_by_role("img", name=re.compile(r"Miss ratio: .+ at 24\sMiB, .+ at 192\sMiB$"))).to_be_visible()
    expect(page.locator("#curve-answer")).to_have_text(re.compile("^(Yes|Hardly)"))


def shows_what_was_refused(page, cluster):
    table = "Refused Redis requests"
    expect(cell(page, table, "unsupported_command", "Commands")).to_have_text("xadd")
    expect(cell(page, table, "unsupported_command", "Allowed by")).to_have_text("no setting")
    for node in (2, 3):
        with Redis(cluster.address(node, REDIS)) as redis:
            redis("SUBSCRIBE", "__keyevent@0__:expired")
    expect(cell(page, table, "keyspace_events", "Total")).to_have_text("2")
    expect(cell(page, table, "keyspace_events", "Allowed by")).to_have_text("HYPERCACHE_REDIS_KEY_EVENTS")
    expect(cell(page, table, "keyspace_events", "Cure")).to_contain_text("set HYPERCACHE_REDIS_KEY_EVENTS")
    expect(cell(page, table, "keyspace_events", "Client")).to_contain_text("127.")


def shows_the_use_of_quotas(page):
    def shows_its_share():
        memory, quota = row(page, "Namespaces", "search").locator("td").all_inner_texts()[:2]
        used = number(memory) / (1024 if "KiB" in memory else 1)
        return quota.endswith("% of 6\u202fMiB") and used > 0.1 and abs(number(quota) - 100 * used / 6) < 1

    until(page, "the quota has its share", shows_its_share)
    expect(cell(page, "Namespaces", "sessions", "Quota")).to_have_text("–")
    assert region(page, "Namespaces").locator(".bar").count() == 0, "a bar would pass for a share of the quota"


def inspects_a_hot_key(page):
    region(page, "Hot keys").get_by_role("button", name=HOT_KEY, exact=True).click()
    expect(region(page, "Value")).to_have_text("p" * 6000)
    expect(page.locator("#item")).to_contain_text(re.compile(r"Owners\s*n\d, n\d, n\d.*Expires\s*in \d+\u202fmin"))


def names_clients(page, cluster):
    with Redis(cluster.address(1, REDIS)) as redis:
        redis("CLIENT", "SETNAME", "<b>reports")
        redis("SET", "report:today", "done")
        for _ in range(50):
            redis.pipeline([["GET", "report:today"]] * 200)
    expect(cell(page, "Hot keys", "report:today", "Busiest client")).to_have_text(re.compile(r"^127[\d.]+ <b>reports$"))
    expect(region(page, "Busiest clients").get_by_role("cell", name="<b>reports", exact=True)).to_be_visible()


def escapes_only_hidden_characters(page, cluster):
    with Redis(cluster.address(1, REDIS)) as redis:
        redis("SET", "نامه\u200cها", "سلام\nمی\u200cروم \\", "EX", str(3 * 3600 - 5))
        redis("HSET", "letter", "text", "Grüße\naus\tKöln \\")
    page.get_by_role("checkbox", name="Read").check()
    look_up(page, r"نامه\xe2\x80\x8cها")
    expect(page.locator("#item")).to_contain_text(re.compile(r"Read at\d\d:\d\d:\d\d.*Expiresin 2\u202fh 59\u202fmin"))
    assert region(page, "Value").inner_text() == "سلام\n" + r"می\xe2\x80\x8cروم \x5c"
    look_up(page, "letter")
    expect(region(page, "Value")).to_contain_text("Grüße")
    assert region(page, "Value").inner_text() == "text = Grüße\n  aus\tKöln \\"


def keeps_keys_and_values_as_text(page, cluster):
    put(cluster, "/v1/ns/odd/cache/%3Cb%3E+%26%23%C3%A9", MARKUP.encode(), {"Content-Type": "text/html; a=<i>"})
    put(cluster, "/v1/cache/%00%FF", b"\xff\\<b>\n")
    put(cluster, "/v1/cache/long", "a".encode() + "é".encode() * 20_000)
    value, said = region(page, "Value"), page.locator("#inspected")
    look_up(page, "<b>+&#é", "odd")
    expect(value).to_have_text(MARKUP)
    expect(page.locator("#item")).to_contain_text("text/html; a=<i>")
    assert page.locator("main img, main b, dl i").count() == 0
    look_up(page, "long")
    expect(said).to_have_text("Found. These are the first 16,384 bytes.")
    expect(value).to_have_text("a" + "é" * 8191)
    look_up(page, r"\x00\xff")
    expect(said).to_have_text("The key is not in the cache.")
    expect(value).to_be_hidden()
    page.get_by_role("checkbox", name="Read").check()
    look_up(page, r"\x00\xff")
    expect(value).to_have_text(r"\xff\x5c<b>\x0a")
    look_up(page, "k", "no such")
    expect(said).to_contain_text("invalid namespace")


def shows_the_elements_of_collections(page, cluster):
    with Redis(cluster.address(1, REDIS)) as redis:
        for request in (f"HSET cart <b> 2 note {'n' * 300}", "ZADD scores 2 bob 1.5 ann", "RPUSH queue" + " job" * 150):
            assert redis(*request.split()).startswith(b":")
    for key, kind, lines in (
        ("cart", "hash", ["<b> = 2", f"note = {'n' * 256}…"]),
        ("scores", "zset", ["ann = 1.5", "bob = 2"]),
        ("queue", "list", ["job"] * 100),
    ):
        look_up(page, key)
        expect(page.locator("#item")).to_contain_text(f"Type{kind}")
        assert region(page, "Value").inner_text().split("\n") == lines
    expect(page.locator("#inspected")).to_have_text("Found. These are the first 100 elements.")
    expect(page.locator("#item")).to_contain_text("Elements150")


def keeps_the_figures_beside_long_keys_in_sight(page, cluster):
    key = "shop:catalog:page:" + "0123456789abcdef" * 12
    with Redis(cluster.address(1, REDIS)) as redis:
        redis("CLIENT", "SETNAME", "checkout-production-eu-west-1-7d9f8b6c5d-x2k4p")
        redis("SET", key, "v" * 50_000)
        for _ in range(20):
            redis.pipeline([("GET", key)] * 200)
    for table in "Hot keys", "Costliest keys", "Largest keys":
        expect(region(page, table).get_by_role("button", name=re.compile("^shop:catalog"))).to_be_visible()
    for width in 1100, 1280, 1440:
        page.set_viewport_size({"width": width, "height": 900})
        for table in "hot", "clients", "costly", "largest", "slow":
            assert page.locator(f"#{table} .scroll").evaluate("it => it.scrollWidth <= it.clientWidth + 1"), f"{table} is cut at {width} px"
    page.screenshot(path=SHOTS / "long-keys-light-1440.png", full_page=True)


def saves_a_flamegraph(page):
    page.get_by_role("checkbox", name="Merge the cores").check()
    with page.expect_download(timeout=120_000) as download:
        page.get_by_role("button", name="Record a flamegraph").click()
    picture = download.value.path().read_text()
    assert "<svg" in picture and "hypercache" in picture and "all cores" in picture and "thread core-" not in picture
    labels = re.findall(r"<text[^>]+>([^<]+)</text></g>", picture)
    assert any(re.search(r"[A-Z]\w+::\w+$", it) for it in labels) and not any("&lt;" in it or "{" in it for it in labels), labels
    (SHOTS / "flamegraph.svg").write_text(picture)
    expect(page.locator("#profile-result")).to_have_text("Saved as flamegraph.svg.")


def folds_the_internals_away(page):
    for words in ("Incarnation", "Hints queued"):
        expect(page.get_by_text(words, exact=True)).to_be_hidden()
    folded = ("Events since this page was opened", "Internals", "Configuration of this node")
    for name in folded:
        page.get_by_text(name, exact=True).click()
    primaries = page.locator("#partitions tbody td:nth-of-type(3)")
    until(page, "all partitions are owned", lambda: sum(map(number, primaries.all_inner_texts())) == 4096)
    expect(page.locator("#cores tbody tr")).to_have_count(1)
    page.get_by_label("Details of").select_option("n2")
    expect(page.locator("#cores tbody tr")).to_have_count(2)
    expect(page.locator("#latency").get_by_role("rowheader", name="get").first).to_be_visible()
    expect(page.locator("#config")).to_contain_text("HYPERCACHE_MEMORY_LIMIT")
    assert not re.search("NaN|undefined|null", page.locator("main").inner_text())
    is_legible(page, "internals")
    for name in folded:
        page.get_by_text(name, exact=True).click()


def is_understood_by_readers(page):
    """Landmarks, headings, tables and charts, by their roles and names."""
    for role in ("main", "banner", "contentinfo"):
        expect(page.get_by_role(role)).to_have_count(1)
    assert page.get_by_role("heading", level=2).all_inner_texts()[1:] == [
        "Cluster totals", "Refused Redis requests", "Members", "Namespaces", "Largest prefixes", "Hot keys",
        "Busiest clients", "Costliest keys", "Largest keys", "Misses by prefix", "CPU profile",
        "Slow requests", "Commands", "Would more memory help?", "Key inspector"]
    for table in page.get_by_role("table").all():
        assert table.locator("caption").inner_text().strip()
        assert table.locator("thead th:not([scope=col]), tbody tr > :first-child:not(th[scope=row])").count() == 0
    assert page.locator("svg:not([aria-hidden]):not([role=img][aria-label])").count() == 0
    live = page.locator("[aria-live], [role=status], [role=alert], [role=log]")
    assert [each.get_attribute("id") for each in live.all()] == ["wrong", "profile-result", "inspected", "said"]


def stays_quiet(page):
    """Readers are not told of each update."""
    expect(headline(page)).to_have_text("Healthy")
    page.evaluate("""() => {
        window.told = 0;
        new MutationObserver(() => { window.told += 1; }).observe(document.getElementById("said"),
            { childList: true, characterData: true, subtree: true });
    }""")
    for _ in range(2):
        with page.expect_response("**/cluster/stats"):
            pass
    assert page.evaluate("window.told") == 0


def works_by_keyboard(page):
    wanted = ["Skip to the state of the cluster", "Pause", HOT_KEY, "key", "Look up", "Internals", "Runbooks"]
    page.get_by_role("link", name="Skip to").focus()
    page.keyboard.press("Enter")
    expect(page.locator("main")).to_be_focused()
    page.get_by_role("button", name="Pause").focus()
    page.keyboard.press("Enter")
    expect(page.locator("#fresh")).to_have_text(re.compile("Paused, data from"))
    # While the page is live, rows of keys come and go. Several tables can have the same key.
    reached = list(dict.fromkeys(tab_through(page, count_max=60)))
    assert [name for name in reached if name in wanted] == wanted, reached
    page.get_by_role("button", name="Pause").focus()
    page.keyboard.press("Enter")
    expect(page.locator("#fresh")).to_have_text("Live")
    page.set_viewport_size({"width": 320, "height": 900})
    members = region(page, "Members, scrollable")
    members.focus()
    page.keyboard.press("ArrowRight")
    until(page, "the table is scrolled", lambda: members.evaluate("node => node.scrollLeft") > 0)
    page.set_viewport_size({"width": 1440, "height": 900})


def showed_no_value_above_its_peak(page):
    seen = page.evaluate("seen")
    assert seen["tiles"] > 0 and not seen["abovePeak"], seen


def is_held_by_its_policy(browser, url):
    """The policy is in force: text does not become markup or a script, and styles are not inline."""
    refused = ["against the policy", "Content Security Policy", "Trusted"]
    with visit(browser, url, expected=refused) as (page, _):
        headers = page.reload().all_headers()
        assert headers["content-type"] == "text/html; charset=utf-8", headers
        assert headers["x-content-type-options"] == "nosniff", headers
        assert headers["referrer-policy"] == "no-referrer", headers
        assert headers["cache-control"] == "no-cache", headers
        expect(row(page, "Members", "n2")).to_be_visible()
        page.evaluate("""() => {
            const script = document.createElement("script");
            script.append("window.injected = true");
            document.body.append(script);
            document.body.setAttribute("style", "outline: 9px solid red");
            try { document.querySelector("footer").innerHTML = "<b>markup</b>"; } catch { /* It is refused. */ }
        }""")
        assert page.evaluate("window.injected") is None
        assert page.locator("footer b").count() == 0
        assert page.evaluate("getComputedStyle(document.body).outlineStyle") == "none"
        # The same node, but another origin.
        elsewhere = url.replace(str(MANAGEMENT), str(PEERS)) + "health"
        assert page.evaluate("url => fetch(url, { mode: 'no-cors' }).then(() => 1, () => 0)", elsewhere) == 0


def bears_with_bad_answers(browser, url):
    """Names that would be markup, and routes that fail."""
    def renamed(route):
        cluster = route.fetch().json()
        cluster["members"][1] |= {"id": MARKUP, "zone": "<b>zone</b>", "state": "suspect"}
        reason = {"cause": "member", "health": "degraded", "id": MARKUP, "condition": "suspect"}
        cluster["verdict"] = {"health": "degraded", "reasons": [reason]}
        route.fulfill(json=cluster)

    def with_odd_keys(route):
        cluster = route.fetch().json()
        cluster["rankings"] |= {
            # The bytes 00 FF.
            "hot_keys": [{"namespace": "0", "key_base64": "AP8=", "uses_per_second": 1e6}],
            "prefixes": [{"namespace": "0", "prefix": "<b>\u202e", "items": 1, "bytes": 1e12}],
            "costliest_keys": [{"namespace": "0", "key_base64": "YQ==", "ns_per_second": 162e3, "bytes_per_second": 1e6},
                               {"namespace": "0", "key_base64": "Yg==", "ns_per_second": 387e3}],
        }
        route.fulfill(json=cluster)

    def prepare(page):
        page.route("**/cluster/stats", renamed)
        page.route("**/cluster/debug", with_odd_keys)

    with visit(browser, url, expected=[FAILED], prepare=prepare) as (page, _):
        expect(row(page, "Members", MARKUP)).to_contain_text("<b>zone</b>")
        expect(page.locator("#reasons")).to_contain_text(f"{MARKUP} is missing heartbeats")
        expect(row(page, "Largest prefixes", r"<b>\xe2\x80\xae")).to_be_visible()
        assert page.locator("main img, main b").count() == 0
        bars = [cell(page, "Costliest keys", key, "Time /s").locator(".bar > *").bounding_box()["width"] for key in "ab"]
        assert bars[0] < bars[1] / 2, "a bar stands for the figure beside it"
        page.get_by_role("button", name=r"\x00\xff").click()
        expect(region(page, "Value")).to_have_text(r"\xff\x5c<b>\x0a")
        page.route("**/cluster/debug", lambda route: route.fulfill(status=503, json={"error": "too busy"}))
        expect(region(page, "Hot keys")).to_contain_text("Not available: too busy.")
        expect(page.locator("#fresh")).to_have_text("Live")
        page.route("**/cluster/stats", lambda route: route.fulfill(body="{"))
        expect(page.locator("#reasons")).to_contain_text("the response is not JSON")
        page.unroute("**/cluster/stats")
        expect(headline(page)).to_have_text("Healthy")
        page.unroute_all(behavior="ignoreErrors")


def tells_long_names_apart_on_a_phone(browser, url):
    def renamed(route):
        cluster = route.fetch().json()
        for at, start in enumerate(("hyc-hypercache", "production-eu-west-sessions-hypercache", "n" * 200)):
            cluster["members"][at]["id"] = f"{start}-{at}"
        route.fulfill(json=cluster)

    phone = {"width": 360, "height": 740}
    with visit(browser, url, prepare=lambda page: page.route("**/cluster/stats", renamed), viewport=phone) as (page, _):
        for at in range(3):
            name = region(page, "Members").get_by_role("rowheader", name=re.compile(f"-{at}$"))
            assert name.evaluate("cell => cell.scrollWidth <= cell.clientWidth"), f"{name.inner_text()} is cut"
            expect(name).to_be_visible()
            assert name.bounding_box()["width"] < phone["width"] * 0.6
        page.screenshot(path=SHOTS / "names-light-360.png", full_page=True)
        page.unroute_all(behavior="ignoreErrors")


def in_use(work, browser):
    settings = {"HYPERCACHE_MEMORY_LIMIT": "16MiB", "HYPERCACHE_SLOW_REQUEST": "1ms", "HYPERCACHE_NAMESPACE_QUOTA": "search=2MiB"}
    with Cluster(BINARY, work, cores=[1, 2, 1], **settings) as cluster:
        # One lookup names an invalid namespace.
        with visit(browser, cluster.page(), expected=["status of 400"]) as (page, _):
            step(shows_the_members, page)
            with Shop(cluster, redis_node=2, http_node=3):
                step(shows_the_load_of_other_members, page)
                step(shows_who_uses_the_cache, page)
                step(shows_what_was_refused, page, cluster)
                step(shows_the_use_of_quotas, page)
                step(inspects_a_hot_key, page)
                step(names_clients, page, cluster)
                step(is_legible, page, "healthy")
                step(folds_the_internals_away, page)
                step(works_by_keyboard, page)
                step(saves_a_flamegraph, page)
            step(keeps_keys_and_values_as_text, page, cluster)
            step(escapes_only_hidden_characters, page, cluster)
            step(shows_the_elements_of_collections, page, cluster)
            step(keeps_the_figures_beside_long_keys_in_sight, page, cluster)
            step(is_understood_by_readers, page)
            step(stays_quiet, page)
            step(showed_no_value_above_its_peak, page)
        step(bears_with_bad_answers, browser, cluster.page(2))
        step(tells_long_names_apart_on_a_phone, browser, cluster.page(2))
        step(is_held_by_its_policy, browser, cluster.page(2))


# What happens to nodes.


def sees_a_node_die(page, cluster):
    expect(headline(page)).to_have_text("Healthy")
    page.evaluate(WATCH)
    cluster.kill(4)
    expect(cell(page, "Members", "n4", "State")).to_have_text("dead")
    expect(headline(page)).to_have_text("Degraded")
    expect(page.locator("#reasons")).to_contain_text("n4 is dead.")
    expect(page.locator("#said")).to_contain_text("n4 is dead.")
    expect(page.locator("#reasons")).to_contain_text(re.compile("writes? (is|are) queued .+ no client waits"))
    expect(region(page, "Members")).to_contain_text("from 3 of 4 members")
    expect(region(page, "Members").get_by_role("rowheader").first).to_have_text("n4")
    with page.context.expect_page() as opened:
        page.get_by_role("link", name="Runbook: Replica loss").click(modifiers=["ControlOrMeta"])
    expect(opened.value.get_by_text("## Replica loss")).to_be_visible()
    until(opened.value, "the runbook's section is in view", lambda: opened.value.evaluate("scrollY") > 0)
    opened.value.close()
    is_legible(page, "degraded")


def is_never_critical_while_a_dead_node_is_removed(page):
    expect(row(page, "Members", "n4")).to_have_count(0)
    expect(page.locator("#events")).to_contain_text("n4 was removed.")
    expect(headline(page)).to_have_text("Healthy")
    expect(page.locator("#reasons")).to_contain_text("n4 is gone, and other nodes have taken over its keys: start it again")
    page.screenshot(path=SHOTS / "removed-light-1440.png")
    seen = page.evaluate("seen")
    assert "Degraded" in seen["headlines"] and "Critical" not in seen["headlines"], seen
    assert not seen["abovePeak"], seen


def sees_its_own_node_go_and_return(page, cluster):
    cluster.kill(1)
    expect(headline(page)).to_have_text("No answer from n1")
    expect(page.locator("#reasons")).to_contain_text(re.compile(r"figures below are from \d+\u202fs ago"))
    expect(page.locator("#fresh")).to_have_text(re.compile(r"No answer, data from \d+\u202fs ago"))
    expect(row(page, "Members", "n2")).to_be_visible()
    page.screenshot(path=SHOTS / "lost-light-1440.png", full_page=True)
    cluster.start(1)
    expect(page.locator("#fresh")).to_have_text("Live")
    expect(page.locator("#events")).to_contain_text("n1 has restarted.")
    expect(page.locator("#about")).to_have_text("3 members, seen from n1")
    assert "-" not in "".join(page.locator(".tile .big").all_inner_texts())
    assert page.evaluate("window.seen"), "the page was loaded anew"


def sees_a_node_drain(page, cluster):
    assert ask_http(cluster.address(2, PEERS), "POST", "/dist/drain").status == 200
    expect(cell(page, "Members", "n2", "State")).to_have_text("draining")
    expect(page.locator("#reasons")).to_contain_text("n2 is draining.")


def is_critical_without_a_majority(page, cluster):
    cluster.kill(2)
    cluster.kill(3)
    expect(headline(page)).to_have_text("Critical")
    page.screenshot(path=SHOTS / "critical-light-1440.png", full_page=True)


def losing_nodes(work, browser):
    with Cluster(BINARY, work, cores=[1] * 4, HYPERCACHE_DEAD_GRACE="25s") as cluster:
        with visit(browser, cluster.page(), expected=[UNREACHED]) as (page, _):
            with Shop(cluster, redis_node=1, http_node=2):
                step(sees_a_node_die, page, cluster)
                step(is_never_critical_while_a_dead_node_is_removed, page)
            step(sees_its_own_node_go_and_return, page, cluster)
            step(sees_a_node_drain, page, cluster)
            step(is_critical_without_a_majority, page, cluster)


def stays_live_beside_a_slow_member(page, cluster):
    expect(headline(page)).to_have_text("Healthy")
    cluster.processes[3].send_signal(signal.SIGSTOP)
    expect(page.locator("#reasons")).to_contain_text("n3 is slow to answer.")
    expect(cell(page, "Members", "n3", "Memory")).to_contain_text("MiB")
    expect(cell(page, "Members", "n3", "State")).to_have_text("not answering")
    expect(cell(page, "Members", "n3", "Memory")).to_have_text("–")
    expect(cell(page, "Members", "n2", "State")).to_have_text("alive")
    expect(page.locator("#fresh")).to_have_text("Live")
    cluster.processes[3].send_signal(signal.SIGCONT)
    expect(cell(page, "Members", "n3", "State")).to_have_text("alive")


def waits_for_its_own_slow_node(page, cluster):
    expect(headline(page)).to_have_text("Healthy")
    page.evaluate(WATCH)
    cluster.processes[1].send_signal(signal.SIGSTOP)
    expect(headline(page)).to_have_text("No answer from n1")
    cluster.processes[1].send_signal(signal.SIGCONT)
    assert "Waiting" in page.evaluate("seen.headlines")


def beside_a_slow_member(work, browser):
    # The stopped member is not to be found dead.
    with Cluster(BINARY, work, cores=[1] * 3, HYPERCACHE_HEARTBEAT="1m") as cluster:
        with visit(browser, cluster.page()) as (page, _):
            step(stays_live_beside_a_slow_member, page, cluster)
            step(waits_for_its_own_slow_node, page, cluster)


# What is shown is the present.


def begins_with_the_past(browser, cluster):
    """All requests came before the page was opened."""
    with Redis(cluster.address(2, REDIS)) as redis:
        redis.pipeline([["SET", f"k{key}", "v"] for key in range(500)])
        for _ in range(200):
            redis.pipeline([["GET", f"k{key}"] for key in range(500)])
    until_true("the requests are past", lambda: [
        point["requests_per_second"] for point in cluster.report(1, "cluster/history")["points"][-2:]] == [0, 0], pause_s=1)
    with visit(browser, cluster.page()) as (page, _):
        until(page, "the chart has the requests", lambda: number(tile(page, "Requests").locator(".peak").inner_text()) > 0)
        expect(tile(page, "Requests").locator(".big")).to_have_text("0\u202f/s")
        expect(tile(page, "Keys").locator(".big")).to_have_text("500")
        expect(page.locator("#windows")).to_contain_text("cover the last 10 seconds")


def shows_misses_that_have_just_begun(page, cluster):
    """After 100,000 hits, a third of the reads miss."""
    with Redis(cluster.address(2, REDIS)) as redis:
        def says_a_third():
            redis.pipeline([["GET", key] for key in ("k1", "k2", "none")])
            return re.match(r"Hardly\. 3\d\.\d\u202f% of reads miss", page.locator("#curve-answer").inner_text())

        until(page, "the answer has the misses", says_a_third)
    page.screenshot(path=SHOTS / "misses-light-1440.png", full_page=True)


def gives_no_verdict_on_old_data(page, cluster):
    def hide(is_hidden):
        page.evaluate("""hidden => {
            Object.defineProperty(document, "hidden", { value: hidden, configurable: true });
            document.dispatchEvent(new Event("visibilitychange"));
        }""", is_hidden)

    expect(headline(page)).to_have_text("Healthy")
    page.get_by_role("button", name="Pause").click()
    expect(headline(page)).to_have_text("Paused")
    expect(page.locator("#reasons")).to_have_text(re.compile(r"The figures below are from \d+\u202fs ago\."))
    page.screenshot(path=SHOTS / "paused-light-1440.png")
    page.get_by_role("button", name="Pause").click()
    expect(headline(page)).to_have_text("Healthy")
    hide(True)
    expect(page).to_have_title("Paused · hypercache")
    page.evaluate(WATCH)
    cluster.processes[3].terminate()
    cluster.processes[3].wait()
    until_true("the stop is known", lambda: cluster.report(1, "cluster/stats")["members"][2]["state"] == "dead")
    hide(False)
    expect(headline(page)).to_have_text("Degraded")
    assert "Healthy" not in page.evaluate("seen.headlines")


def calls_a_stopped_node_stopped(page):
    expect(cell(page, "Members", "n3", "State")).to_have_text("stopped")
    expect(page.locator("#reasons")).to_contain_text("n3 is stopped. Start it again")
    expect(page.locator("#verdict")).not_to_contain_text("raining")
    expect(tile(page, "Keys").locator(".big")).to_have_text("500")


def in_the_present(work, browser):
    with Cluster(BINARY, work, cores=[1] * 3) as cluster:
        step(begins_with_the_past, browser, cluster)
        with visit(browser, cluster.page()) as (page, _):
            step(shows_misses_that_have_just_begun, page, cluster)
            step(gives_no_verdict_on_old_data, page, cluster)
            step(calls_a_stopped_node_stopped, page)


# Figures.


def shows_the_rates_of_known_traffic(page, traffic):
    def agrees():
        for _ in range(5):
            traffic.round()
        texts = [tile(page, label).locator(part).first.inner_text() for label, part in (("Hit ratio", ".big"), ("Hit ratio", ".note"), ("Evictions", ".note"))]
        ratio, reads, expiries = map(number, texts)
        rounds = reads / (figures.HITS + figures.MISSES)
        return rounds and abs(ratio - 100 * figures.HITS / (figures.HITS + figures.MISSES)) < 1.5 and 0.7 < expiries / rounds / figures.BRIEF < 1.3

    until(page, "the hit ratio and the expiries are those of the traffic", agrees)


def ranks_as_top_does(page, traffic):
    def is_ranked():
        for _ in range(20):
            traffic.round()
        top = figures.command(traffic.cluster, "top")
        keys, names = ({it.get(field) for it in top[name]} for name, field in (("hot_keys", "key"), ("clients", "name")))
        return keys == {"session", "count", "missing:user"} and figures.AGENT in names and top["missed_prefixes"][0]["prefix"] == "missing:"

    until(page, "top has the keys and clients of the traffic", is_ranked)
    for key in "session", "count", "missing:user":
        expect(row(page, "Hot keys", key)).to_be_visible()
    expect(row(page, "Misses by prefix", "missing:")).to_be_visible()
    expect(region(page, "Busiest clients").get_by_role("cell", name=figures.AGENT, exact=True)).to_be_visible()


def counts_as_all_others_do(page, traffic):
    written, found = 2000, {}
    traffic.flood(written)

    def agree():
        rounds, left = traffic.rounds, traffic.flooded_keys()
        found["sent"] = {"hits": rounds * figures.HITS, "reads": rounds * (figures.HITS + figures.MISSES),
                         "keys": figures.KEYS + left, "evicted": written - left, "expired": rounds * figures.BRIEF}
        found.update({it.__name__: it(traffic.cluster) for it in (figures.of_prometheus, figures.of_info, figures.of_status, figures.of_dashboard)})
        return all(it.items() <= found["sent"].items() for it in found.values())

    try:
        until(page, "all agree with what was sent", agree)
    finally:
        print(f"  {found}")
    assert found["sent"]["evicted"] > written / 2
    expect(tile(page, "Keys").locator(".big")).to_have_text(f"{found['sent']['keys']:,}")
    page.screenshot(path=SHOTS / "figures-light-1440.png", full_page=True)


def ends_its_advice_at_a_flush(page, cluster):
    answer, chance = page.locator("#curve-answer"), random.Random(1)
    with Redis(cluster.address(1, REDIS)) as redis:
        def advises():
            keys = [f"page:{chance.randrange(8000)}" for _ in range(2000)]
            missed = [key for key, reply in zip(keys, redis.pipeline([("GET", it) for it in keys]), strict=True) if reply == b"$-1\r\n"]
            redis.pipeline([("SET", it, "p" * 4000) for it in missed])
            return answer.inner_text().startswith("Yes.")

        until(page, "more memory would help", advises)
        redis("FLUSHDB")
    expect(answer).to_have_text("There are too few reads to tell yet.", timeout=15_000)
    expect(tile(page, "Keys").locator(".big")).to_have_text("0")


def agreeing_with_the_traffic(work, browser):
    with Cluster(BINARY, work, cores=[1, 2, 1], HYPERCACHE_NAMESPACE_QUOTA="1=2MiB") as cluster, figures.Traffic(cluster) as traffic:
        with visit(browser, cluster.page()) as (page, _):
            step(shows_the_rates_of_known_traffic, page, traffic)
            step(ranks_as_top_does, page, traffic)
            step(counts_as_all_others_do, page, traffic)
    with Cluster(BINARY, work, cores=[1], HYPERCACHE_MEMORY_LIMIT="16MiB") as cluster, visit(browser, cluster.page()) as (page, _):
        step(ends_its_advice_at_a_flush, page, cluster)


# Who may see it.

POLICY = """tokens:
  - {id: operator, token: operator-token, scopes: [read, admin]}
  - {id: reader, token: reader-token, scopes: [read]}
  - {id: writer, token: writer-token, scopes: [write]}
  - {id: tenant, token: tenant-token, scopes: ["read:shop"]}
"""


def sign_in(page, token):
    field = page.get_by_label("Bearer token")
    field.fill(token)
    field.press("Enter")


def asks_for_a_token(page):
    field, alert = page.get_by_label("Bearer token"), page.get_by_role("alert")
    expect(field).to_be_focused()
    expect(headline(page)).to_have_text("Sign in to see the cluster")
    expect(region(page, "Members")).to_have_count(0)
    expect(region(page, "Key inspector")).to_have_count(0)
    assert tab_through(page)[:3] == ["Skip to the state of the cluster", "token", "Use this token"]
    is_legible(page, "locked")
    sign_in(page, "wrong-token")
    expect(alert).to_have_text("This token is wrong or has expired.")
    expect(field).to_be_focused()
    expect(field).to_have_attribute("aria-invalid", "true")
    sign_in(page, "two words")
    expect(alert).to_contain_text("no spaces")
    sign_in(page, "writer-token")
    expect(alert).to_contain_text("lacks the read scope")


def lets_a_tenant_inspect_only_its_keys(page, cluster):
    for namespace in ("shop", "bank"):
        put(cluster, f"/v1/ns/{namespace}/cache/k", f"of the {namespace}".encode(), {"Authorization": "Bearer writer-token"})
    with page.expect_response("**/cluster/stats"):
        sign_in(page, "tenant-token")
    look_up(page, "k", "shop")
    expect(region(page, "Value")).to_have_text("of the shop")
    look_up(page, "k", "bank")
    expect(page.locator("#inspected")).to_contain_text("The lookup failed")
    expect(region(page, "Members")).to_have_count(0)
    assert "of the" not in page.locator("#value").text_content()


def shows_a_reader_the_cluster_but_no_keys(page, here):
    sign_in(page, "reader-token")
    for name in ("n1", "n2"):
        expect(cell(page, "Members", name, "Memory")).to_contain_text("of 64\u202fMiB")
    expect(page.locator("main")).to_be_focused()
    for name in ("Hot keys", "Largest prefixes", "Busiest clients", "Costliest keys", "Largest keys", "Slow requests"):
        expect(region(page, name)).to_contain_text("This needs the admin scope.")
    assert not [asked for asked in here.requests if asked.endswith("/cluster/debug")]
    page.reload()
    expect(row(page, "Namespaces", "bank")).to_be_visible()
    kept = page.evaluate("[localStorage.length, document.cookie, Object.values(sessionStorage).join()]")
    assert kept == [0, "", "reader-token"], kept
    assert not [asked for asked in here.requests if "token" in asked], "a token is in an address"


def forgets_everything_with_the_token(page):
    look_up(page, "k", "bank")
    expect(region(page, "Value")).to_have_text("of the bank")
    page.get_by_role("button", name="Forget token").click()
    expect(page.get_by_label("Bearer token")).to_be_visible()
    assert page.evaluate("sessionStorage.length") == 0
    assert not re.search("n1|bank", page.locator("body").text_content())


def shows_an_operator_everything(page):
    sign_in(page, "operator-token")
    expect(region(page, "Largest prefixes").get_by_role("cell", name="bank")).to_be_visible()
    expect(region(page, "Largest prefixes")).not_to_contain_text("members")


class SecuredCluster(Cluster):
    def await_ready(self, number):
        """The client port tells without TLS: it takes a write to all replicas once they are there."""
        deadline = time.monotonic() + GUARD_S
        while True:
            try:
                return put(self, "/v1/cache/ready", b"", {"Authorization": "Bearer writer-token"})
            except (OSError, AssertionError):
                assert time.monotonic() < deadline, self.log(number).read_text()[-2000:]
                time.sleep(0.05)


def with_tokens_and_tls(work, browser):
    policy = Path(work) / "policy.yaml"
    policy.write_text(POLICY)
    settings = {"HYPERCACHE_AUTH_CONFIG": str(policy), "HYPERCACHE_PEER_TOKEN": "peers"} | tls_settings(work)
    with SecuredCluster(BINARY, work, cores=[1, 1], **settings) as cluster:
        # A visit fails if the page asks any other address.
        with port_forward(cluster.address(2, MANAGEMENT)) as address:
            with visit(browser, f"https://{address}/", expected=[REFUSED], ignore_https_errors=True) as (page, here):
                step(asks_for_a_token, page)
                step(lets_a_tenant_inspect_only_its_keys, page, cluster)
                step(shows_a_reader_the_cluster_but_no_keys, page, here)
                step(forgets_everything_with_the_token, page)
                step(shows_an_operator_everything, page)


# The picture in the docs.


def poses_for_the_docs(work, browser):
    """Six nodes of the default install under a steady load, for the minute that the charts show."""
    settings = {"HYPERCACHE_MEMORY_LIMIT": "32MiB", "HYPERCACHE_NAMESPACE_QUOTA": "search=4MiB", "HYPERCACHE_PIN_CORES": "false"}
    with Cluster(BINARY, work, cores=[1] * 6, **OPTIONS, **settings) as cluster, ExitStack() as shops:
        for name, size in (("sitemap", 400_000), ("report:daily", 250_000), ("feed:front", 60_000)):
            put(cluster, f"/v1/cache/{name}", b"v" * size)
        for node in cluster.processes:
            shops.enter_context(SteadyShop(cluster, redis_node=node, http_node=node))
        with visit(browser, cluster.page()) as (page, _):
            page.wait_for_timeout(62_000)
            expect(headline(page)).to_have_text("Healthy")
            assert number(tile(page, "Errors").locator(".big").inner_text()) == 0, "the nodes answer with errors"
            bottom = region(page, "Costliest keys").evaluate("node => node.getBoundingClientRect().bottom + scrollY")
            page.screenshot(path=SHOTS / "dashboard.png", full_page=True, clip={"x": 0, "y": 0, "width": 1440, "height": bottom + 8})


def step(check, *args):
    began = time.monotonic()
    try:
        check(*args)
    except BaseException:
        print(f"dashboard: {check.__name__}:", file=sys.stderr)
        raise
    print(f"  {check.__name__.replace('_', ' ')}: {time.monotonic() - began:.1f} s", flush=True)


SCENARIOS = {
    each.__name__: each
    for each in (in_use, in_the_present, agreeing_with_the_traffic, losing_nodes, beside_a_slow_member, with_tokens_and_tls)
}

# A signal unwinds, so that nodes and browser end with us.
signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
SHOTS.mkdir(parents=True, exist_ok=True)
with tempfile.TemporaryDirectory() as scratch, sync_playwright() as playwright:
    chromium = playwright.chromium.launch(executable_path=CHROMIUM, args=FLAGS)
    try:
        expect.set_options(timeout=GUARD_S * 1000)
        for scenario in sys.argv[4:] or SCENARIOS:
            (SCENARIOS | {"picture": poses_for_the_docs})[scenario](scratch, chromium)
    finally:
        chromium.close()
