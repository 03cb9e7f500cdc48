// Headless Chromium, and the ways in which tests find things on the page.

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { chromium } from "playwright-core";

/** @import {Locator, Page} from "playwright-core" */

/** The longest wait for a condition. */
export const DEADLINE_MS = 60_000;

const onPath = process.env.PATH?.split(":").map((directory) => `${directory}/chromium`);
const executablePath = process.env.ANNULUS_CHROMIUM ?? onPath?.find(existsSync);
assert(executablePath, "install chromium, or set ANNULUS_CHROMIUM to a browser's path");
const args = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-lcd-text"];
export const browser = await chromium.launch({ executablePath, args, handleSIGTERM: false });

/**
 * Exceptions, missing files and violations of the content security policy. Each fails the running check.
 * @type {string[]}
 */
export const problems = [];

/** @param {string} url */
export async function open(url) {
  const page = await browser.newPage({ viewport: { width: 1360, height: 860 } });
  page.setDefaultTimeout(DEADLINE_MS);
  page.on("pageerror", (error) => problems.push(String(error.stack)));
  page.on("console", (message) => {
    if (message.type() === "error" && !message.location().url.includes("/api/")) problems.push(message.text());
  });
  await page.goto(url);
  return page;
}

/** @param {string} what @param {() => unknown} holds */
export async function until(what, holds, deadlineMs = DEADLINE_MS) {
  const deadline = performance.now() + deadlineMs;
  while (!(await holds())) {
    assert(performance.now() < deadline, `timed out: ${what}`);
    await sleep(100);
  }
}

/**
 * A panel, tile, field or button.
 * @param {Page | Locator} parent
 * @param {string} label
 */
export const part = (parent, label) => parent.locator(`[aria-label="${label}"]`);

/** @param {Page} page @param {string} panel */
export const rows = (page, panel) => part(page, panel).locator("tbody tr");

/** @param {Locator} place @param {string | RegExp} hasText */
export const sees = (place, hasText) => place.filter({ hasText }).first().waitFor();

/** @param {Locator} place @param {number} count */
export const seesCount = (place, count) => until(`${count} of ${place}`, async () => (await place.count()) === count);

/** @param {Page} page @param {string} name */
export const press = (page, name) => page.getByRole("button", { name, exact: true }).click();

/**
 * @param {Page} page
 * @param {string} user
 * @param {string} password
 */
export async function logIn(page, user, password) {
  await page.getByLabel("User").fill(user);
  await page.getByLabel("Password").fill(password);
  await press(page, "Log in");
}

/**
 * Opens a view, and waits for all its panels.
 * @param {Page} page
 * @param {string} title
 */
export async function visit(page, title) {
  await page.locator("nav").getByText(title, { exact: true }).click();
  await page.locator("h1").getByText(title, { exact: true }).waitFor();
  await seesCount(page.locator("[aria-busy]"), 0);
}

/**
 * Checks that no field of a reply was misread. With ANNULUS_SCREENSHOTS, saves pictures to that directory.
 * @param {Page} page
 * @param {string} name
 */
export async function inspect(page, name) {
  assert.doesNotMatch(await page.locator("main").innerHTML(), /undefined|NaN|\bnull<|\[object|>ERR /);
  const directory = process.env.ANNULUS_SCREENSHOTS;
  for (const colorScheme of directory ? /** @type {const} */ (["dark", "light"]) : []) {
    await page.emulateMedia({ colorScheme });
    await page.screenshot({
      path: `${directory}/${name.toLowerCase().replaceAll(" ", "-")}-${colorScheme}.png`,
      fullPage: true,
    });
  }
}
