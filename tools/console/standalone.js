// The console of a real standalone node: its files, odd keys, a node that hangs, the login and rights.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { inspect, logIn, open, part, press, rows, sees, seesCount, visit } from "./browser.js";
import { check } from "./check.js";
import { FILES } from "./mock.js";
import { operations } from "./operations.js";
import { BINARY, ensure, send, startNode } from "./servers.js";

/** @import {Page} from "playwright-core" */
/** @typedef {Awaited<ReturnType<typeof startNode>>} Server */

/** @param {Server} node */
async function servesFiles({ url }) {
  for (const [name, bytes] of FILES) {
    const served = await (await fetch(url + name)).text();
    assert(served === String(bytes), `${name} is not listed in src/console/page.rs, or the binary is old`);
  }
}

/** @param {Page} page */
async function showsViews(page) {
  await sees(part(page, "Safety"), /^SAFE\. Every key is on this node alone: keep backups\.$/);
  const titles = await page.locator("nav a").allTextContents();
  assert.equal(titles[0], "Overview", "a node has no demo");
  await seesCount(page.locator(".owner"), 1);
  for (const title of titles) {
    await visit(page, title);
    await inspect(page, `1 ${title}`);
  }
}

/** @param {Page} page @param {string} key */
async function lookUp(page, key, database = "0") {
  await visit(page, "Key");
  await page.fill("[name=key]", key);
  await page.fill("[name=database]", database);
  await press(page, "Show replicas");
}

/** @param {Page} page @param {Server} node */
async function showsBytes(page, { port }) {
  const key = String.raw`é \x00\xff\\&#`;
  await ensure(port, "SELECT 3", `SET "${key}" "\\x01${"v".repeat(10_239)}"`);
  await lookUp(page, key, "3");
  await sees(part(page, "Key"), key);
  await sees(rows(page, "Versions"), /^\\x01v+ … of 10 KiB/);
  await inspect(page, "1 long value");
}

/** @param {Page} page @param {Server} node */
async function tracesNoWrite(page, { port }) {
  await visit(page, "Trace");
  await page.fill("[name=command]", "INCR");
  await page.fill("[name=key]", "counter");
  await press(page, "Trace");
  await sees(part(page, "Steps").locator(".notice"), /read/);
  assert.match(await send(port, "EXISTS counter"), /^:0/);
}

/** @param {Page} page */
async function copiesLine(page) {
  await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
  await visit(page, "Keyspaces");
  await page.getByLabel("Prefix").fill("ann's $cart:");
  await sees(page.locator(".command"), "$cart:");
  await press(page, "Copy");
  const line = await page.evaluate(() => navigator.clipboard.readText());
  execFileSync("sh", ["-c", line.replace(/^annulus/, '"$0"'), BINARY]);
  await sees(rows(page, "Policies"), String.raw`ann\'s $cart:`);
}

/** @param {Page} page @param {Server} node */
async function turnsGrey(page, { child }) {
  await visit(page, "Overview");
  child.kill("SIGSTOP");
  const start = performance.now();
  await sees(page.locator(".frame.stale .safety"), /^No news for \d+ s/);
  console.log(`console: measured a hung node, page grey: ${Math.round(performance.now() - start)} ms`);
  assert.equal(await page.locator(".frame").evaluate((frame) => getComputedStyle(frame).filter), "grayscale(1)");
  await inspect(page, "1 stale");
  child.kill("SIGCONT");
  await seesCount(page.locator(".stale"), 0);
}

/** @param {Page} page @param {Server} node */
async function needsPassword(page, { port }) {
  const rights = "~cart:* +@read +select +dyn.admin -dyn.admin|ring";
  await ensure(port, `ACL SETUSER ann on >hers ${rights}`, "ACL SETUSER default >secret");
  await sees(page.getByRole("alert"), "The login has ended");
  await page.reload();
  await logIn(page, "default", "wrong");
  await sees(page.getByRole("alert"), /password/);
  await inspect(page, "1 login");
  await logIn(page, "default", "secret");
  await sees(part(page, "Safety"), "SAFE");
  assert.deepEqual(await page.context().storageState(), { cookies: [], origins: [] });
  await press(page, "Log out");
}

/** @param {Page} page */
async function confinesNoperm(page) {
  await logIn(page, "ann", "hers");
  await visit(page, "Overview");
  await sees(part(page, "Ring"), "NOPERM");
  await sees(rows(page, "Members"), "up");
  assert.equal(await page.getByText("NOPERM").count(), 1);
  await inspect(page, "1 noperm");
  await lookUp(page, "salary");
  await sees(part(page, "Replicas"), "NOPERM");
  await sees(part(page, "Safety"), /^SAFE/);
}

export async function standalone() {
  const node = await startNode();
  await check("a node serves each file of the page", () => servesFiles(node));
  const page = await open(node.url);
  await check("each view works on a standalone node", () => showsViews(page));
  await check("a binary key is found, and a long value is cut", () => showsBytes(page, node));
  await check("the trace of a write is refused", () => tracesNoWrite(page, node));
  await check("the copied line makes the change", () => copiesLine(page));
  await check("the page is grey while its node hangs", () => turnsGrey(page, node));
  await check("a new password ends the login, and only the right one starts another", () => needsPassword(page, node));
  await check("NOPERM stays in its panel", () => confinesNoperm(page));
  await page.close();
  await operations();
}
