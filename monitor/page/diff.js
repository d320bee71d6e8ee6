// Compares two texts line by line.

const CELLS_MAX = 4e6; // if the table of common subsequences would be larger, the differing part counts as replaced
const CONTEXT = 3;

/** Return the lines of a unified diff as [sign, line]. The sign is "-", "+", " ", or "…" for unchanged lines that are left out. */
export function diff(before, after) {
  const lines = align(before, after);
  const isShown = (index) => lines.slice(Math.max(0, index - CONTEXT), index + CONTEXT + 1).some(([sign]) => sign !== " ");
  return lines.flatMap((line, index) => {
    if (isShown(index)) return [line];
    return index === 0 || isShown(index - 1) ? [["…", ""]] : [];
  });
}

function align(before, after) {
  const shorter = Math.min(before.length, after.length);
  let [head, tail] = [0, 0];
  while (head < shorter && before[head] === after[head]) head += 1;
  while (head + tail < shorter && before.at(-1 - tail) === after.at(-1 - tail)) tail += 1;
  const [old, now] = [before, after].map((lines) => lines.slice(head, lines.length - tail));
  const middle = old.length * now.length > CELLS_MAX ? [...signed("-", old), ...signed("+", now)] : byCommonSubsequence(old, now);
  return [...signed(" ", before.slice(0, head)), ...middle, ...signed(" ", before.slice(before.length - tail))];
}

function byCommonSubsequence(old, now) {
  const common = Array.from({ length: old.length + 1 }, () => new Uint16Array(now.length + 1));
  for (let i = old.length - 1; i >= 0; i -= 1) {
    for (let j = now.length - 1; j >= 0; j -= 1) {
      common[i][j] = old[i] === now[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
    }
  }
  const lines = [];
  let [i, j] = [0, 0];
  while (i < old.length && j < now.length) {
    if (old[i] === now[j]) {
      lines.push([" ", old[i]]);
      [i, j] = [i + 1, j + 1];
    } else if (common[i + 1][j] >= common[i][j + 1]) lines.push(["-", old[i++]]);
    else lines.push(["+", now[j++]]);
  }
  return [...lines, ...signed("-", old.slice(i)), ...signed("+", now.slice(j))];
}

const signed = (sign, lines) => lines.map((line) => [sign, line]);
