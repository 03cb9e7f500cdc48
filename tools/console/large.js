// The page alone, against made-up replies of 100 nodes.

import assert from "node:assert/strict";
import { inspect, open, part, press, rows, sees, seesCount, until, visit } from "./browser.js";
import { check, within } from "./check.js";
import { FILES, startMock } from "./mock.js";

/** @import {Page} from "playwright-core" */
/** @typedef {Awaited<ReturnType<typeof startMock>>} Mock */

function isSmall() {
  const bytes = Buffer.concat([...FILES.values()]);
  console.log(`console: measured the page: ${(bytes.length / 1024).toFixed(1)} KiB, limit 150 KiB`);
  assert(bytes.length <= 150 * 1024);
  assert.doesNotMatch(String(bytes), /innerHTML|outerHTML|insertAdjacentHTML|localStorage|sessionStorage/);
}

/** Waits for the full overview; returns the time since the page began to load. @param {Page} page */
async function drawnAt(page) {
  const time = await page.waitForFunction(() => {
    const isFull = [".owner", "tbody tr"].every((selector) => document.querySelectorAll(selector).length === 100);
    return isFull && !document.querySelector("[aria-busy]") && document.body.offsetHeight && performance.now();
  });
  return Math.round(Number(await time.jsonValue()));
}

/**
 * The CPU time in which the page's thread fetches and draws the overview. Other tests stretch the wall time at will.
 * @param {Page} page
 */
async function drawingTime(page) {
  await visit(page, "Trace");
  const devtools = await page.context().newCDPSession(page);
  await devtools.send("Performance.enable");
  const cpuMs = async () => {
    const { metrics } = await devtools.send("Performance.getMetrics");
    return 1000 * Number(metrics.find(({ name }) => name === "ThreadTime")?.value);
  };
  const before = await cpuMs();
  const start = await page.evaluate(() => {
    location.hash = "view=overview";
    return Math.round(performance.now());
  });
  console.log(`console: measured 100 nodes, wall time: ${(await drawnAt(page)) - start} ms`);
  const used = (await cpuMs()) - before;
  assert(used > 0);
  return used;
}

/** @param {Page} page @param {Mock} mock */
async function pollsLittle(page, { asked, replies }) {
  /** @param {string} name */
  const times = (name) => asked.filter((other) => other === name).length;
  await sees(rows(page, "Members"), "node-0.test");
  asked.length = 0;
  await until("two more polls", () => ["STATUS", "TOP"].every((name) => times(name) >= 2));
  assert.deepEqual(["RING OWNERS", "MOVES", "SLOW", "HOTKEYS CLUSTER"].filter(times), []);
  replies.STATUS.node.ring = "2";
  await until("the new ring is fetched", () => times("RING OWNERS") === 1);
  await visit(page, "Slow requests");

  asked.length = 0;
  await until("two more polls", () => times("SLOW") >= 2);
  assert.equal(times("TOP"), 0);
}

/** @param {Page} page */
async function showsAbsence(page) {
  await visit(page, "Load");
  await sees(rows(page, "Nodes").nth(0), /node-1.test:7379silent–+$/);
  await sees(rows(page, "Nodes").nth(1), /node-2.test:7379older version–+$/);
  const path = await part(page, "Requests per second").locator(".chart .line").getAttribute("d");
  assert.equal(path?.match(/M/g)?.length, 2, "a point without figures is a gap");
  await press(page, "Show all 100");
  await part(page, "Nodes").getByText("Busy").click();
  await sees(rows(page, "Nodes").nth(98), "silent");
  await press(page, "Show 16");
}

/** @param {Page} page @param {Mock} mock */
async function keepsPlace(page, { replies }) {
  await visit(page, "Hot keys");
  const link = page.getByRole("link", { name: "cart:25" });
  await link.selectText();
  await link.focus();
  await page.evaluate(() => scrollTo(0, 20));
  const { keys } = replies["HOTKEYS CLUSTER"];
  keys.reverse();
  await sees(rows(page, "Busiest keys").first(), "cart:29");
  assert.deepEqual(
    await page.locator("tbody a").allTextContents(),
    keys.map(({ key }) => key),
  );
  const place = await page.evaluate(() => [String(getSelection()), document.activeElement?.textContent, scrollY]);
  assert.deepEqual(place, ["cart:25", "cart:25", 20]);
  keys.reverse();
}

/** @param {Page} page */
async function showsFaults(page) {
  await visit(page, "Capacity");
  await sees(rows(page, "Nodes").first(), /memory nearly full.*disk nearly full.*expired$/);
  await visit(page, "Backups");
  await sees(page.locator(".notice"), "node-0.test:7379: the store does not answer");
  await sees(rows(page, "Runs"), /damaged.*checksum–{4}$/);
}

/** Each database of the mock has a billion keys, and no node that answers names one. @param {Page} page */
async function countsAllDatabases(page) {
  await visit(page, "Capacity");
  await sees(part(page, "Keys").locator(".value"), /^16B$/);
}

/** @param {Page} page @param {Mock} mock */
async function boundsScan(page, { asked }) {
  await visit(page, "Browse");
  await press(page, "Scan");
  await sees(part(page, "Keys"), "No match so far");
  assert.equal(asked.filter((name) => name === "SCAN").length, 64);
}

/** @param {Page} page */
async function fits(page) {
  for (const title of await page.locator("nav a").allTextContents()) {
    await visit(page, title);
    for (const width of [380, 1360]) {
      await page.setViewportSize({ width, height: 860 });
      assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), width, title);
      await inspect(page, `100 ${title} ${width}`);
    }
  }
}

/** @param {Page} page */
async function greysOnePanel(page) {
  await visit(page, "Slow requests");
  await page.route("**/api/command", (route) =>
    route.request().postData()?.includes("SLOW") ? route.abort() : route.continue(),
  );
  await sees(page.locator(".card.stale"), /No news for \d+ s.*cart:10/);
  await seesCount(page.locator(".frame.stale"), 0);
}

export async function large() {
  await check("the page is small, and parses no HTML", isSmall);
  const mock = await startMock(100);
  const page = await open(mock.url);
  console.log(`console: measured 100 nodes, first load, wall time: ${await drawnAt(page)} ms`);
  await check("100 nodes are drawn within 1 s", () => within("100 nodes, CPU time", 1000, () => drawingTime(page)));
  await check("only the visible view is polled", () => pollsLittle(page, mock));
  await check("silent and older members are never zero", () => showsAbsence(page));
  await check("focus, selection and scroll survive new data", () => keepsPlace(page, mock));
  await check("full nodes, expired certificates and failed backups stand out", () => showsFaults(page));
  await check("beside an older member, Keys counts every database", () => countsAllDatabases(page));
  await check("a scan without a match stops", () => boundsScan(page, mock));
  await check("each view fits a wide and a narrow window", () => fits(page));
  await check("a panel without news turns grey alone", () => greysOnePanel(page));
}
