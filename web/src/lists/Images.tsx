import type { Image } from "@api/image";
import { Actions } from "../actions/Actions";
import { imageActions, namesOf, pullImage, useImages } from "../actions/image";
import { vms } from "../state/cluster";
import { bytes, count, time } from "../text/format";
import { plain } from "../text/plain";
import { Answer } from "../ui/Answer";
import { vmLinks } from "../ui/links";
import { Page } from "../ui/Section";
import { Table } from "../ui/Table";

const title = (image: Image) => namesOf(image).join(", ");
const namedFirst = (a: Image, b: Image) => Number(!title(a)) - Number(!title(b)) || title(a).localeCompare(title(b));

/** Describes an image without a name by its part in the first VM that uses it. */
function purposeOf({ uid, status }: Image) {
  const source = vms.peek().find((vm) => vm.name === status?.vms[0])?.effectiveSpec?.source;
  const boot = source?.case === "boot" ? source.value : undefined;
  if (boot?.kernel?.digest === uid) return "Guest kernel";
  if (boot?.initrd?.digest === uid) return "Guest initrd";
  const disk = boot?.disks.find((disk) => disk.source?.digest === uid);
  if (disk) return `Guest disk “${disk.name}”`;
  if (status?.vms.length) return "Uploaded files";
  return status?.useCount ? "Used by the cluster" : "Not used";
}

export function Images() {
  const query = useImages();
  return (
    <Page title="Images" command={["image", "list", "-a"]} tools={<Actions of={[pullImage]} />}>
      <Answer to={query}>
        {(images) => (
          <Table
            label="Images"
            rows={images.toSorted(namedFirst)}
            keyOf={(image) => image.uid}
            empty="No images. A new VM pulls its image by itself."
            wide="Used by"
            columns={{
              Name: (image) => title(image) || <span class="muted">{plain(purposeOf(image))}</span>,
              Kind: (image) => (image.spec?.container ? "Container image" : "File"),
              Digest: (image) => <code>{image.uid.slice(0, 12)}</code>,
              Size: (image) => bytes(image.spec?.sizeBytes),
              "Stored on": (image) => count(image.status?.nodes.length ?? 0, "node"),
              Added: (image) => time(image.createTime),
              "Used by": (image) => vmLinks(image.status?.vms ?? []),
            }}
            actions={(image) => <Actions of={imageActions(image)} />}
          />
        )}
      </Answer>
    </Page>
  );
}
