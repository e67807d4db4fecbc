// The wallet's time. It is the browser's, except in a test wallet, which also gets a banner.

import { html, render } from "../vendor/lit-html/lit-html.js";
import { timestampText } from "./format.js";

let behindMs = 0;

/** Return the wallet's time in Unix ms. */
export const walletNow = () => Date.now() - behindMs;

/** Adopt a test wallet's time, as its session or status reports it. */
export function followTestClock(at) {
  behindMs = Date.now() - Date.parse(at);
  const banner = document.getElementById("test-wallet");
  banner.hidden = false;
  render(html`<b>Test wallet.</b> Its clock can be moved, so keep no real money in it.
    It last said ${timestampText(new Date(at))}.`, banner);
}
