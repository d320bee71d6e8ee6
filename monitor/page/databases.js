// The numbered Redis databases. Database 0 has all keys, and each of 3 to 15 has those with its prefix (see
// vaultdb/api/resp/databases.py). The key browser is in the database that its prefix belongs to.

import { h } from "./dom.js";
import { plain } from "./plain_text.js";

const PREFIX = /^__redis_db([3-9]|1[0-5])__\//;

/** The number and the prefix of each database that has keys of its own. */
export const DATABASES = Array.from({ length: 13 }, (_, index) => [index + 3, `__redis_db${index + 3}__/`]);

/** Return the prefix of the database that `key` belongs to, which is empty for database 0. */
export const databaseOf = (key) => key.match(PREFIX)?.[0] ?? "";

/** Return an element with a key or a folder, as it is named in `database`. From outside, it is labelled with its own database. */
export function nameIn(database, key) {
  const [own, number] = key.match(PREFIX) ?? [""];
  const name = key.slice(own.length);
  if (own && !name) return plain(`Database ${number}`);
  if (!own || own === database) return plain(name);
  const labelled = plain(name);
  labelled.prepend(h("span", { class: "database" }, `db${number}`));
  return labelled;
}
