// The page's entry point: the login, and the frame around the views with the safety line.

import { logIn, logOut, session } from "./api.js";
import { backups } from "./backups.js";
import { browse } from "./browse.js";
import { capacity } from "./capacity.js";
import { Cluster } from "./cluster.js";
import { demo } from "./demo.js";
import { h, mount, redraw, update } from "./dom.js";
import { recentEvents } from "./events.js";
import { dropUnusedFeeds } from "./feeds.js";
import { keyView } from "./key.js";
import { keyspaces } from "./keyspaces.js";
import { load } from "./load.js";
import { overview } from "./overview.js";
import { hotKeys, slowRequests } from "./rankings.js";
import { rebalancing } from "./rebalancing.js";
import { isDev, link, parameter } from "./route.js";
import { traceView } from "./trace.js";
import { field, form, icon, muted, noNews, notice, select } from "./widgets.js";

/** @import {Child} from "./dom.js" */
/** @import {Feed} from "./feeds.js" */
/** @import {IconName, Tone} from "./widgets.js" */
/** @typedef {{name: IconName, title: string, show: (cluster: Cluster) => Child}} View */

/** @type {View[]} */
const VIEWS = [
  { name: "demo", title: "Demo", show: demo },
  { name: "overview", title: "Overview", show: overview },
  { name: "load", title: "Load", show: load },
  { name: "capacity", title: "Capacity", show: capacity },
  { name: "events", title: "Events", show: recentEvents },
  { name: "backups", title: "Backups", show: backups },
  { name: "rebalancing", title: "Rebalancing", show: rebalancing },
  { name: "keyspaces", title: "Keyspaces", show: keyspaces },
  { name: "hot", title: "Hot keys", show: hotKeys },
  { name: "slow", title: "Slow requests", show: slowRequests },
  { name: "browse", title: "Browse", show: browse },
  { name: "key", title: "Key", show: keyView },
  { name: "trace", title: "Trace", show: traceView },
];

const brand = () => h("div.brand", {}, h("img", { src: "icon.svg", alt: "" }), "Annulus");

function login() {
  document.title = "Log in · Annulus";
  const fields = [
    field("User", { name: "user", value: "default", autocomplete: "username", required: true }),
    field("Password", { name: "password", type: "password", autocomplete: "current-password", autofocus: true }),
  ];
  const body = isDev()
    ? notice("warn", "This address is no longer valid. Open the one that annulus dev has printed.")
    : [
        muted(`Log in to ${location.host} as a user of the database.`),
        form("Log in", logIn, fields),
        h("div", { role: "alert" }, session.message && notice("bad", session.message)),
      ];
  return h("main.card.login", {}, brand(), body);
}

/** @param {Status["safety"]} safety @returns {Tone} */
function toneOf({ state, healthy }) {
  if (state === "NOT SAFE") return "bad";
  if (!healthy || state === "WAITING") return "warn";
  return state === "SAFE" ? "good" : "info";
}

/**
 * The first line of STATUS, word for word.
 * @param {Feed<Status>} status
 */
function safetyLine(status) {
  const safety = status.reply?.safety;
  const tone = safety && !status.isStale ? toneOf(safety) : "idle";
  const split = (safety?.state.length ?? 0) + 1;
  const line = safety
    ? [h("strong", {}, safety.text.slice(0, split)), safety.text.slice(split)]
    : (status.error ?? status.failure ?? "Loading…");
  const reason = status.failure ? `: ${status.failure}` : "";
  const warning =
    safety && status.isStale && h("strong", {}, `${noNews(status)}${reason}. This page may no longer be true.`);
  return h(
    "section.safety",
    { class: tone, "aria-label": "Safety" },
    icon(tone),
    h("div", {}, warning, h("p", {}, line)),
  );
}

/**
 * @param {Cluster} cluster
 * @param {View[]} views
 * @param {View} current
 */
function sidebar(cluster, views, current) {
  const node = cluster.status.reply?.node;
  const links = views.map(({ name, title }) =>
    h("a", { href: link(name), "aria-current": name === current.name && "page" }, icon(name), title),
  );
  const facts = node && {
    Cluster: node.cluster_name ?? "none: standalone",
    "This node": cluster.name(node.node_id),
    Durability: node.durability,
    Version: node.version,
  };
  const list = Object.entries(facts ?? {}).map(([name, value]) => [h("dt", {}, name), h("dd", {}, value)]);
  return h("aside", {}, h("div", {}, brand(), h("nav", {}, links), h("dl", {}, list)));
}

/**
 * The sides of a network partition see different things, so `annulus dev` lets the user pick a node.
 * @param {Cluster} cluster
 */
function nodeChoice(cluster) {
  const length = Math.max(cluster.members.length, Number(session.via) + 1);
  const options = [["", "any node"], ...Array.from({ length }, (_, index) => [String(index), `node ${index}`])];
  return select("Ask", options, session.via, (via) => update(session, { via }));
}

function frame() {
  const views = VIEWS.filter(({ name }) => name !== "demo" || isDev());
  const view = views.find(({ name }) => name === parameter("view")) ?? views[0];
  const cluster = new Cluster();
  const { status } = cluster;
  document.title = `${view.title} · Annulus`;
  const account = isDev()
    ? nodeChoice(cluster)
    : [muted(`User ${session.user}`), h("button", { onclick: logOut }, "Log out")];
  return h("div.frame", { class: status.isStale && "stale" }, [
    sidebar(cluster, views, view),
    h("main", {}, [
      h(
        "header.toolbar",
        {},
        h("h1", {}, view.title),

        account,
      ),
      safetyLine(status),
      h("div.stack", { key: view.name, class: `view-${view.name}` }, view.show(cluster)),
    ]),
  ]);
}

let shownView = parameter("view");
addEventListener("hashchange", () => {
  if (isDev()) session.token = parameter("token");
  if (shownView !== parameter("view")) scrollTo(0, 0);
  shownView = parameter("view");
  redraw();
});

if (!isDev()) await logIn();
mount(/** @type {Element} */ (document.getElementById("console")), () => {
  const page = session.token ? frame() : login();
  dropUnusedFeeds();
  return page;
});
