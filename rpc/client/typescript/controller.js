// Keep a number of VMs with a label alive: node controller.js SERVER,SERVER APP COUNT
import { Client } from "blixard";
import { OnHostLoss } from "blixard/v1/spec";
import { DesiredState, VMService } from "blixard/v1/vm";

const [servers, app, count] = process.argv.slice(2);
const client = new Client(servers.split(","));
const labels = { app };
const spec = { source: { case: "process", value: { argv: ["/bin/sleep", "infinity"] } }, onHostLoss: OnHostLoss.REPLACE };

let newest = 0n; // the revision of the last change
for await (const { revision, resources } of client.follow("vms", { labels })) {
  if (revision < newest) continue;
  const alive = resources.filter((vm) => vm.desiredState !== DesiredState.DELETED);
  for (let i = alive.length; i < Number(count); i++) {
    const vm = await client.service(VMService).createVM({ namePrefix: `${app}-`, labels, spec });
    newest = vm.revision;
  }
}
