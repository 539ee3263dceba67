// Records a CPU profile of the node that served the page, and saves it as a flamegraph.

import { Failure, get } from "./api.js";
import { $, input, setText } from "./dom.js";

const SECONDS = 10;
// A node that is worth profiling has little CPU left to draw the picture.
const DRAWING_SECONDS = 60;
let isRecording = false;

export async function recordProfile() {
  if (isRecording) return;
  isRecording = true;
  setText($("profile-result"), `Recording for ${SECONDS} s.`);
  const path = `debug/pprof/flamegraph?seconds=${SECONDS}&merge_cores=${input("merge-cores").checked}`;
  const picture = await get(path, response => response.blob(), 1000 * (SECONDS + DRAWING_SECONDS));
  isRecording = false;
  if (picture instanceof Failure) return setText($("profile-result"), `No profile: ${picture.message}.`);
  const link = Object.assign(document.createElement("a"), { href: URL.createObjectURL(picture), download: "flamegraph.svg" });
  link.click();
  URL.revokeObjectURL(link.href);
  setText($("profile-result"), "Saved as flamegraph.svg.");
}
