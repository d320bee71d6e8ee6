// Transfers an amount between two keys in a transaction, with types that were generated from /openapi.json.
import createClient from "openapi-fetch";
import type { components, paths } from "./vaultdb.js";

type Schemas = components["schemas"];

function succeeded<T>(answer: { data?: T; error?: Schemas["Problem"] }): T {
  if (answer.data === undefined) throw new Error(answer.error?.detail);
  return answer.data;
}

export async function main(baseUrl: string): Promise<void> {
  const vault = createClient<paths>({ baseUrl });
  const written = succeeded(await vault.POST("/key", { body: { "cash/a": "100", "cash/b": "0" } }));
  if (written.ack === "queued") throw new Error("a queued write has no revision yet");
  const body: Schemas["Transaction"] = {
    compare: [{ key: "cash/a", revision: written.revision, relation: "=" }],
    then: [{ increment: "cash/a", by: -30, min: 0 }, { increment: "cash/b", by: 30 }, { put: "cash/note", value: "paid" }],
    else: [{ get: "cash/a" }],
  };
  for (const name of ["first", "first", "second"]) {
    const answer = await vault.POST("/txn", { body, params: { header: { "Idempotency-Key": name } } });
    const result = succeeded(answer);
    console.log(result.succeeded, result.results[0].value, answer.response.headers.has("Idempotent-Replayed"));
  }

  const { error } = await vault.POST("/txn", { body: { then: [{ increment: "cash/a", by: -71, min: 0 }] } });
  console.log(error?.code, error?.outcome, error?.value);

  const scan = succeeded(await vault.GET("/keys", { params: { query: { prefix: "cash/", limit: 10 } } }));
  if (typeof scan === "object" && "keys" in scan) console.log(scan.keys.map((row) => row.value).join());

  const history = succeeded(await vault.GET("/history", { params: { query: { key: "cash/a" } } }));
  if (typeof history === "object" && "key" in history) console.log(history.changes.map((change) => change.value).join());

  const { members } = succeeded(await vault.GET("/cluster/members"));
  console.log(members[0].host, members[0].http_port);
}

// The compiler must refuse each of these.
export const mistakes: Schemas["Transaction"][] = [
  // @ts-expect-error: A put needs a value.
  { then: [{ put: "a" }] },
  // @ts-expect-error: The amount is a number or a decimal string.
  { then: [{ increment: "a", by: true }] },
  // @ts-expect-error: There is no such relation.
  { compare: [{ key: "a", revision: 1, relation: "~" }] },
];
