// What tests of Node applications do with testcontainers.
const assert = require("node:assert");
const fs = require("node:fs");
const os = require("node:os");
const path = require("node:path");
const { GenericContainer, Network, Wait } = require("testcontainers");

(async () => {
  const web = await new GenericContainer("skep/whoami").withExposedPorts(80).withWaitStrategy(Wait.forHttp("/health", 80)).start();
  const answer = await fetch(`http://${web.getHost()}:${web.getMappedPort(80)}/`);
  assert.match(await answer.text(), /Hostname/);
  await web.stop();

  const network = await new Network().start();
  const box = await new GenericContainer("busybox:test")
    .withCommand(["sh", "-c", "cat /word; echo ready; sleep 1000"])
    .withCopyContentToContainer([{ content: "a word\n", target: "/word" }])
    .withEnvironment({ A: "b" })
    .withNetwork(network)
    .withNetworkAliases("db")
    .withWaitStrategy(Wait.forLogMessage("ready"))
    .start();
  const ran = await box.exec(["sh", "-c", "echo $A; exit 3"]);
  assert.deepStrictEqual([ran.exitCode, ran.output], [3, "b\n"]);
  const found = await new GenericContainer("busybox:test")
    .withCommand(["nslookup", "db", "127.0.0.11"])
    .withNetwork(network)
    .withWaitStrategy(Wait.forOneShotStartup())
    .start();
  await found.stop();
  await box.stop();
  await network.stop();

  using folder = fs.mkdtempDisposableSync(path.join(os.tmpdir(), "skep-"));
  fs.writeFileSync(path.join(folder.path, "Dockerfile"), "FROM busybox:test\nRUN echo built >/built\nCMD cat /built; sleep 1000\n");
  const image = await GenericContainer.fromDockerfile(folder.path).build();
  const built = await image.withWaitStrategy(Wait.forLogMessage("built")).start();
  await built.stop();
})().catch((error) => {
  console.error(error);
  process.exit(1);
});
