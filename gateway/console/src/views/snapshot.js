// Downloads a snapshot. The transfer belongs to the tab and not to a view, so only a logout or leaving the console ends it.

import { account, v3Stream } from "../api.js";
import { toArray } from "../bytes.js";
import { announce, box, button, card, dialog, download, fill, h, muted, notice } from "../dom.js";
import { size } from "../format.js";

const CHECKSUM_BYTES = 32;
const DESCRIPTION = "A copy of all data, from which a cluster can be restored.";
const STALE = "This snapshot has only what this member had, and may lack recent writes.";

const [progress, warning] = [muted(DESCRIPTION), h("div")];

/** Offers the file only after its last byte has arrived. @param {AbortSignal} signal @param {Record<string, string>} [metadata] */
async function receive(signal, metadata) {
  const parts = [];
  let [received, isComplete, isConfirmed] = [0, false, false];
  for await (const { header, blob = "", remaining_bytes } of v3Stream("maintenance/snapshot", [{}], signal, metadata)) {
    const part = new Blob([toArray(atob(blob))]);
    parts.push(part);
    // Only a snapshot that a quorum has confirmed begins with a header.
    isConfirmed ||= Boolean(header);
    isComplete = !remaining_bytes && part.size === CHECKSUM_BYTES;
    fill(progress, `${size((received += part.size))} received`);
  }
  // A proxy that speaks HTTP/1.0 to the member, as nginx does, takes a broken transfer for its end.
  if (!isComplete) throw new Error("The snapshot has ended too early, and was not saved.");
  if (!isConfirmed && warning.isConnected) fill(warning, notice("warn", STALE));
  else if (!isConfirmed) announce("warn", STALE);
  download(parts, `kvorum-${new Date().toISOString().replace(/:|\.\d+/g, "")}.db`);
}

/** @param {AbortSignal} signal */
async function receiveOrAsk(signal) {
  try {
    await receive(signal);
  } catch (error) {
    const cause = /^kvorum: this member may lack recent writes, because (.*?);/.exec(`${Object(error).message}`)?.[1];
    if (!cause) throw error;
    const text = `This member may lack recent writes, because ${cause}. Another member may have a complete snapshot.`;
    if (await dialog("Download what this member has?", [h("p", {}, text)], "Download anyway"))
      await receive(signal, { "grpc-metadata-kvorum-allow-stale": "true" });
  }
}

async function save() {
  const stop = new AbortController();
  const { signal } = stop;
  account.events.addEventListener("logout", () => stop.abort(), { signal });
  addEventListener("beforeunload", (event) => event.preventDefault(), { signal });
  fill(warning);
  try {
    await receiveOrAsk(signal);
  } catch (error) {
    fill(progress, DESCRIPTION);
    if (!signal.aborted) throw error;
  } finally {
    stop.abort();
  }
}

const content = box("stack", progress, warning, box("actions", button("Download a snapshot", save)));

export const snapshot = () => card("Snapshot", content);
