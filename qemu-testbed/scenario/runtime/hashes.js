// Hashes in a worker thread, and compresses the result in libuv's thread pool. With the argument
// `http`, each round is a request to the program's own server over a persistent connection.
const { createHash } = require("node:crypto");
const { once } = require("node:events");
const http = require("node:http");
const { createInterface } = require("node:readline");
const { text } = require("node:stream/consumers");
const { promisify } = require("node:util");
const { Worker, isMainThread, parentPort } = require("node:worker_threads");
const { gzip, gunzip } = require("node:zlib");

function chain(state) {
  let number = parseInt(state.slice(0, 7), 16);
  const next = () => (number = (number * 48271) % 2147483647);
  const numbers = Int32Array.from({ length: 20000 }, next);
  return createHash("sha256").update(numbers.sort()).digest("hex");
}

async function main() {
  const worker = new Worker(__filename);
  const round = async (state) => {
    worker.postMessage(state);
    const [next] = await once(worker, "message");
    return String(await promisify(gunzip)(await promisify(gzip)(next)));
  };
  const step = process.argv[2] === "http" ? await served(round) : round;
  let state = "1";
  for await (const _ of createInterface({ input: process.stdin })) {
    state = await step(state);
    console.log(state);
  }
  await worker.terminate();
}

async function served(round) {
  const answer = async (request, response) => response.end(await round(request.url.slice(1)));
  const options = { keepAliveTimeout: 0, headersTimeout: 0, requestTimeout: 0 };
  const server = http.createServer(options, answer).listen(0, "127.0.0.1").unref();
  await once(server, "listening");
  server.on("connection", (socket) => socket.unref());
  const agent = new http.Agent({ keepAlive: true });
  const { address: host, port } = server.address();
  return async (state) => {
    const [response] = await once(http.get({ host, port, agent, path: `/${state}` }), "response");
    return text(response);
  };
}

if (isMainThread) {
  main();
} else {
  parentPort.on("message", (state) => parentPort.postMessage(chain(state)));
}
