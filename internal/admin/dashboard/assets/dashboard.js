// Each page works without this file. It fetches the page again while somebody sees it, and changes what has changed.

const every = 1000;
const patience = 8000; // the server gives a page 5 s
const live = document.getElementById("live");
const main = document.getElementById("main");

// People read times on their own clock. Those who point at one see it in UTC.
const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
const clock = (at) => at.toLocaleTimeString("en-GB");
const setClocks = (page) => {
	for (const time of page.querySelectorAll("time[data-clock]")) {
		const at = new Date(time.dateTime);
		const today = at.toDateString() === new Date().toDateString();
		const day = today ? "" : at.toLocaleDateString("en-GB", { day: "numeric", month: "short" }) + " ";
		const rest = time.dataset.clock === "ms" ? "." + String(at.getMilliseconds()).padStart(3, "0") : "";
		time.textContent = time.dataset.clock === "min" ? clock(at).slice(0, 5) : day + clock(at) + rest;
	}
};

const keyOf = (node) => node.dataset?.key ?? node.id;

// update makes old equal to fresh. Nodes that both have stay, and with them the focus, selected text and open dialogs.
const update = (old, fresh) => {
	if (old.isEqualNode(fresh)) return;
	if (old.nodeType !== Node.ELEMENT_NODE) {
		old.data = fresh.data;
		return;
	}
	for (const { name } of [...old.attributes]) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
	for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
	const left = [...old.childNodes];
	for (const child of [...fresh.childNodes]) {
		const at = left.findIndex((node) => node.nodeName === child.nodeName && keyOf(node) === keyOf(child));
		if (at < 0) {
			old.insertBefore(child, left[0] ?? null);
			continue;
		}
		for (const gone of left.splice(0, at)) gone.remove();
		update(left.shift(), child);
	}
	for (const gone of left) gone.remove();
};

// A list keeps its rows while somebody points at it, has chosen something in it or answers a question. What the rows say
// still changes.
const inUse = (part) =>
	part.dataset.live === "list" && part.matches(":hover, :focus-within, :has(:checked)") || part.querySelector(":popover-open") !== null;

const rowsOf = (part) => new Map([...part.querySelectorAll("[data-key]")].map((row) => [row.dataset.key, row]));

// updateRows reports whether all rows of fresh are there, and no others.
const updateRows = (part, fresh) => {
	const old = rowsOf(part), now = rowsOf(fresh);
	const all = [...old.keys()].join() === [...now.keys()].join();
	for (const [key, row] of old) if (now.has(key) && !row.querySelector(":popover-open")) update(row, now.get(key));
	return all;
};

// steady calls change, and keeps what somebody points at, or has reached by keyboard, where it is on the screen.
const steady = (change) => {
	const held = [...main.querySelectorAll(":hover")].at(-1) ?? main.querySelector(":focus");
	const page = document.documentElement;
	if (!held) page.style.paddingBottom = main.style.marginTop = "";
	page.style.overflowAnchor = held ? "none" : ""; // else the browser scrolls, too
	const before = held?.getBoundingClientRect().top;
	change();
	if (!held?.isConnected) return;
	const off = () => held.getBoundingClientRect().top - before;
	scrollBy(0, off());
	if (off() >= 1) { // the page is too short to scroll so far
		page.style.paddingBottom = `${(parseFloat(page.style.paddingBottom) || 0) + off()}px`;
		scrollBy(0, off());
	} else if (off() <= -1) {
		main.style.marginTop = `${(parseFloat(main.style.marginTop) || 0) - off()}px`;
	}
};

// tell has a screen reader say something when it is quiet.
const tell = (text) => { document.getElementById("news").textContent = text.trim().replace(/\s+/g, " "); };

// tellNews says what has changed among the things that are worth it. They stay the same while only a time goes on.
const tellNews = (page) => {
	const news = [...page.querySelectorAll("[data-news]")].filter((part) => {
		const old = document.getElementById(part.id);
		return old && old.dataset.news !== part.dataset.news;
	});
	if (news.length > 0) tell(news.map((part) => part.textContent).join(" "));
};

const show = (page) => {
	let still = false;
	for (const part of document.querySelectorAll("[data-live]")) {
		const fresh = page.getElementById(part.id);
		if (!fresh) continue;
		if (!inUse(part)) update(part, fresh);
		else if (!updateRows(part, fresh)) still = true;
	}
	live.textContent = still ? "The list waits while you point at it" : "Live";
	live.className = still ? "still" : "";
};

let moved = -every; // when the pointer last did
addEventListener("pointermove", () => { moved = performance.now(); });
const sleep = (ms) => new Promise((next) => setTimeout(next, ms));

// A page that could not be shown is opened again as soon as it can. One that shows nothing of its own that changes asks
// only how things are.
const again = main.querySelector("[data-again]");
const source = again || main.querySelector("[data-live]") ? location.href : document.querySelector(".brand").href + "state";

const refresh = async () => {
	const answer = await fetch(source, { headers: { Accept: "text/html" }, signal: AbortSignal.timeout(patience) });
	const page = new DOMParser().parseFromString(await answer.text(), "text/html");
	if (answer.status === 401 || again && answer.ok) return location.reload();
	if (!answer.ok) throw new Error(page.querySelector("h1")?.textContent);
	setClocks(page);
	while (performance.now() - moved < 300) await sleep(100); // somebody is about to click
	tellNews(page);
	steady(() => show(page));
};

const watch = async () => {
	for (let last = new Date(), away = false; ; await sleep(every)) {
		if (document.visibilityState !== "visible") continue;
		try {
			await refresh();
			if (away) tell("There are answers again.");
			[last, away] = [new Date(), false];
		} catch (error) {
			const why = error instanceof TypeError || error.name === "TimeoutError" ? "" : error.message;
			live.textContent = `No answer since ${clock(last)}: what you see is of then. ${why}`;
			live.className = "away";
			if (!away) tell(live.textContent);
			away = true;
		}
	}
};

setClocks(document);
document.getElementById("zone").textContent = zone;
const before = document.querySelector(".before [name=zone]");
if (before) before.value = zone;
if (live) watch();

// The second click of a double click is for the button that opened the dialog.
addEventListener("click", (click) => { if (click.detail > 1 && click.target.closest(".ask")) click.preventDefault(); });

// A change of many dead letters goes on by itself.
document.querySelector("form[data-go-on]")?.requestSubmit();
