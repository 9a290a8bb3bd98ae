// The program on Node's etcd3, with its default retries and circuit breaker. library_clients.py describes what a program does.
const { setTimeout: sleep } = require("node:timers/promises");
const { InterceptingCall } = require("@grpc/grpc-js");
const { Etcd3 } = require("etcd3");

const INTERVAL_MS = 500;
const DEADLINE_MS = 5000;
const LEASE_TTL_SECONDS = 10;
const KEEPALIVES = { "grpc.keepalive_time_ms": 10000, "grpc.keepalive_timeout_ms": 3000 };

// Returns an interceptor that notes each failed attempt at a request. The library hides the errors after which it repeats a put.
function noteFailedAttempts(key, report) {
  const onReceiveStatus = (status, next) => {
    if (status.code !== 0) report("note", `${key}: ${status.code} ${status.details}`);
    next(status);
  };
  return (options, nextCall) => new InterceptingCall(nextCall(options), { start: (metadata, _, next) => next(metadata, { onReceiveStatus }) });
}

// The library's own retries share the deadline.
function request(client, name, number, report) {
  const key = `puts/${name}/${number}`;
  const builder = number % 3 === 0 ? client.get(key) : client.put(key).value("");
  return builder.options({ deadline: Date.now() + DEADLINE_MS, interceptors: [noteFailedAttempts(key, report)] }).exec();
}

// The library resumes a watcher that is disconnected, and gives it up after an error.
function watch(client, report) {
  const watcher = client.watch().key("tick").watcher();
  watcher.on("put", () => report("event"));
  watcher.on("disconnected", (error) => report("note", error));
  watcher.on("error", (error) => {
    report("watch-ended", error);
    setTimeout(watch, INTERVAL_MS, client, report);
  });
}

async function holdLease(client, name, report) {
  for (;;) {
    const lease = client.lease(LEASE_TTL_SECONDS);
    lease.on("lost", (error) => report("note", error));
    try {
      await lease.put(`leases/${name}`).value("").exec();
      lease.on("keepaliveSucceeded", () => report("renewed"));
      return;
    } catch (error) {
      report("note", error);
      lease.release();
      await sleep(INTERVAL_MS);
    }
  }
}

for (const argument of process.argv.slice(2)) {
  const [name, keepalives, ...hosts] = argument.split(",");
  const client = new Etcd3({ hosts, grpcOptions: keepalives === "on" ? KEEPALIVES : {} });
  const report = (kind, detail = "") => console.log(name, kind, String(detail).replaceAll("\n", " "));
  watch(client, report);
  holdLease(client, name, report);
  let number = 0;
  setInterval(() => {
    request(client, name, number++, report).then(
      () => report("served"),
      (error) => report("failed", error),
    );
  }, INTERVAL_MS);
}
