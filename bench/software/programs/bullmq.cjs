// BullMQ works off delayed jobs, in four workers. The functions and variables are those of __init__.py.
//
//     node bullmq.cjs FUNCTION [NUMBER]

const { randomBytes } = require("node:crypto");
const { appendFileSync } = require("node:fs");
const { Queue, Worker } = require("bullmq");

const connection = { url: process.env.REDIS_URL };
const sizes = process.env.JOB_BYTES.split(",").map(Number);
const sizeOf = (number) => sizes[number % sizes.length];

async function schedule(count) {
  const queue = new Queue("desk", { connection });
  for (let start = 0; start < count; start += 50) {
    const jobs = [];
    for (let number = start; number < Math.min(start + 50, count); number++) {
      const payload = randomBytes(sizeOf(number) / 2).toString("hex");
      jobs.push({ name: "job", data: { number, payload }, opts: { delay: 1 } });
    }
    await queue.addBulk(jobs);
  }
  await queue.close();
}

async function job({ data: { number, payload } }) {
  if (payload.length !== sizeOf(number)) throw new Error(`job ${number} has ${payload.length} bytes`);
  appendFileSync("runs", `${number}\n`);
}

function work_off() {
  for (let worker = 0; worker < 4; worker++) {
    new Worker("desk", job, { connection }).on("error", console.error).on("failed", (_, error) => console.error(error));
  }
}

({ schedule, work_off })[process.argv[2]](Number(process.argv[3]));
