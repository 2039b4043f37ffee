// The views that the first page does not need. They are loaded after it has been shown.

import { agentPage } from "./agent.js";
import { deadLetters } from "./dead_letters.js";
import { regions } from "./regions.js";
import { runList, runPage } from "./runs.js";

export { searchResults } from "./search.js";
export { timeline } from "./timeline.js";
export const pages = { agent: agentPage, "dead-letters": deadLetters, regions, run: runPage, runs: runList };
