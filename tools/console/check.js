// Runs and counts checks. A failed check ends its suite, because the later ones build on it.

import assert from "node:assert/strict";
import { problems } from "./browser.js";

export const tally = { passed: 0, failed: 0 };

/** @param {string} name @param {() => unknown} run */
export async function check(name, run) {
  const start = performance.now();
  try {
    await run();
    assert.deepEqual(problems, []);
  } catch (cause) {
    throw new Error(name, { cause });
  }
  tally.passed++;
  console.log(`console: ok, ${name} (${((performance.now() - start) / 1000).toFixed(1)} s)`);
}

/**
 * Checks a time limit. A busy machine only adds time, so the best of five attempts counts.
 * @param {string} name
 * @param {number} limitMs
 * @param {() => Promise<number>} measure
 */
export async function within(name, limitMs, measure) {
  for (let attempt = 0; attempt < 5; attempt++) {
    const ms = await measure();
    console.log(`console: measured ${name}: ${Math.round(ms)} ms, limit ${limitMs} ms`);
    if (ms <= limitMs) return;
  }
  assert.fail(`${name}: above ${limitMs} ms in each attempt`);
}
