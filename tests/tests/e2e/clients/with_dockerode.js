// What Node programs do with dockerode, which testcontainers for Node is built on.
const assert = require("node:assert");
const { PassThrough, Writable } = require("node:stream");
const Docker = require("dockerode");

const docker = new Docker({ socketPath: process.env.DOCKER_HOST.replace("unix://", "") });

/** The two outputs of a stream with frames, once it has ended. */
async function outputs(stream) {
  const texts = ["", ""];
  const sinks = texts.map((_, i) => new Writable({ write: (chunk, _e, done) => ((texts[i] += chunk), done()) }));
  docker.modem.demuxStream(stream, ...sinks);
  await new Promise((resolve) => stream.on("end", resolve));
  return texts;
}

(async () => {
  const events = await docker.getEvents({ filters: { container: ["node-box"] } });
  const seen = new PassThrough();
  events.pipe(seen);

  // The name is in the body, too: the whole object is sent.
  const box = await docker.createContainer({
    name: "node-box",
    Image: "busybox:test",
    Cmd: ["sh", "-c", "echo out; echo err >&2; sleep 1000"],
    Labels: { by: "node" },
  });
  await box.start();
  const exec = await box.exec({ Cmd: ["cat"], AttachStdin: true, AttachStdout: true });
  const stream = await exec.start({ hijack: true, stdin: true });
  stream.end("typed");
  assert.deepStrictEqual(await outputs(stream), ["typed", ""]);
  assert.strictEqual((await exec.inspect()).ExitCode, 0);

  for (let attempt = 0; ; attempt++) {
    const logs = await box.logs({ stdout: true, stderr: true });
    if (logs.includes("out\n") && logs.includes("err\n")) break;
    assert.ok(attempt < 300, logs);
    await new Promise((resolve) => setTimeout(resolve, 100));
  }
  const listed = await docker.listContainers({ filters: { label: ["by=node"] } });
  assert.deepStrictEqual(listed.map((one) => one.Names), [["/node-box"]]);
  const stats = await box.stats({ stream: false });
  assert.ok(stats.memory_stats.usage > 0);
  await box.remove({ force: true });
  await assert.rejects(box.inspect(), { statusCode: 404 });

  const [result, gone] = await docker.run("busybox:test", ["sh", "-c", "exit 4"], new PassThrough(), { HostConfig: { AutoRemove: false } });
  assert.strictEqual(result.StatusCode, 4);
  await gone.remove();

  let text = "";
  for await (const part of seen) {
    text += part;
    if (text.includes('"destroy"')) break;
  }
  assert.ok(text.indexOf('"create"') < text.indexOf('"start"'), text);
  events.destroy();
})().catch((error) => {
  console.error(error);
  process.exit(1);
});
