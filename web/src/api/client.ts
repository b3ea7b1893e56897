import { AccessService } from "@api/access";
import { AddressService } from "@api/address";
import { AlertService } from "@api/alert";
import { BackupService } from "@api/backup";
import { ClusterService } from "@api/cluster";
import { DiskService } from "@api/disk";
import { EventService } from "@api/event";
import { GuestService } from "@api/guest";
import { ImageService } from "@api/image";
import { IngressService } from "@api/ingress";
import { NetworkService } from "@api/network";
import { NodeService } from "@api/node";
import { SnapshotService } from "@api/snapshot";
import { VMService } from "@api/vm";
import { VolumeService } from "@api/volume";
import { WatchService } from "@api/watch";
import { WebService } from "@api/web";
import { Code, ConnectError, createClient, type Interceptor } from "@connectrpc/connect";
import { createConnectTransport } from "@connectrpc/connect-web";
import { login } from "./login";

const authenticate: Interceptor = (next) => async (request) => {
  if (!login.value) throw new ConnectError("the browser is not logged in", Code.Unauthenticated);
  request.header.set("Authorization", `Bearer ${login.value.token}`);
  try {
    return await next(request);
  } catch (error) {
    if (ConnectError.from(error).code === Code.Unauthenticated) login.value = null;
    throw error;
  }
};

const transport = createConnectTransport({ baseUrl: "/", useBinaryFormat: true, interceptors: [authenticate] });

/** The API, through 'blixard web', which adds request ids and retries. rpc/client/web/routes.go must list each call. */
export const api = {
  access: createClient(AccessService, transport),
  address: createClient(AddressService, transport),
  alert: createClient(AlertService, transport),
  backup: createClient(BackupService, transport),
  cluster: createClient(ClusterService, transport),
  disk: createClient(DiskService, transport),
  event: createClient(EventService, transport),
  guest: createClient(GuestService, transport),
  image: createClient(ImageService, transport),
  ingress: createClient(IngressService, transport),
  network: createClient(NetworkService, transport),
  node: createClient(NodeService, transport),
  snapshot: createClient(SnapshotService, transport),
  vm: createClient(VMService, transport),
  volume: createClient(VolumeService, transport),
  watch: createClient(WatchService, transport),
  web: createClient(WebService, transport),
};

/** Fails if the name of a VM now belongs to another one. It precedes the calls that have no field for a uid. */
export async function requireSameVM({ name, uid }: { name: string; uid: string }) {
  if ((await api.vm.getVM({ name }, { timeoutMs: 12_000 })).uid !== uid)
    throw new ConnectError(`the VM ${name} was deleted, and another VM has its name now`, Code.Aborted);
}

/** Returns the items of all pages of a list. */
export async function allPages<Page extends { nextPageToken: string }, Item>(
  list: (pageToken: string) => Promise<Page>,
  itemsOf: (page: Page) => Item[],
) {
  const items: Item[] = [];
  let pageToken = "";
  do {
    const page = await list(pageToken);
    items.push(...itemsOf(page));
    pageToken = page.nextPageToken;
  } while (pageToken);
  return items;
}
