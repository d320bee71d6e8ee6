// Exercises a node, and prints each response. The arguments are the node's URL and a key.
const [node, key] = process.argv.slice(2);
const url = `${node}/key/${encodeURIComponent(key)}`;

async function* lines(answer) {
  let rest = "";
  for await (const text of answer.body.pipeThrough(new TextDecoderStream())) {
    const whole = (rest + text).split("\n");
    rest = whole.pop();
    yield* whole;
  }
}

async function ask(options) {
  const answer = await fetch(url, options);
  console.log(await answer.text());
  return answer;
}

const put = await ask({ method: "PUT", body: "100.50 €" });
const etag = put.headers.get("etag");
await ask();
await ask({ method: "PUT", body: "0", headers: { "If-None-Match": "*" } });
await ask({ method: "PUT", body: new Blob(["10", "1"]).stream(), duplex: "half", headers: { "If-Match": etag } });

const prefix = encodeURIComponent(key);
const scan = await fetch(`${node}/keys?prefix=${prefix}`, { headers: { Accept: "application/x-ndjson" } });
for await (const line of lines(scan)) console.log(line);

await ask({ method: "DELETE" });

const watch = await fetch(`${node}/watch?prefix=${prefix}&from_revision=${etag.replaceAll('"', "")}`);
for await (const line of lines(watch)) {
  if (line.startsWith("id")) console.log(line);
  if (line.includes('"deleted":true')) break;
}
