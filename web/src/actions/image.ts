import { Role } from "@api/access";
import { PullPolicy, type Image } from "@api/image";
import { allPages, api } from "../api/client";
import { useQuery } from "../state/query";
import { bytes } from "../text/format";
import { action } from "./action";

/** Returns the images of users, without the parts of Blixard itself. */
export const useImages = () =>
  useQuery((options) =>
    allPages(
      (pageToken) => api.image.listImages({ pageToken }, options),
      (page) => page.images.filter((image) => !image.status?.internal),
    ),
  );

export const namesOf = (image: Image) =>
  [...new Set([...(image.spec?.container?.references ?? []), image.name])].filter(Boolean);

export async function pull(reference: string, policy: PullPolicy, progress: (text: string) => void) {
  for await (const { message, doneBytes, totalBytes } of api.image.pullImage({ reference, policy })) {
    if (message) progress(totalBytes ? `${message}: ${bytes(doneBytes)} of ${bytes(totalBytes)}` : message);
  }
}

export const pullImage = action({
  verb: "Pull",
  object: "an image",
  role: Role.EDITOR,
  effect: "The cluster gets a container image from its registry. A private image requires the command line.",
  fields: { image: { label: "Image", required: true, placeholder: "nginx:1.29" } },
  command: ({ image }) => ["image", "pull", image || "IMAGE"],
  run: ({ image }, { progress }) => pull(image, PullPolicy.ALWAYS, progress),
});

export function imageActions(image: Image) {
  const [name, ...others] = namesOf(image);
  if (!name || image.status?.useCount) return [];
  return [
    action({
      verb: "Delete",
      object: name,
      role: Role.EDITOR,
      effect: others.length
        ? "The image loses this name, and keeps the others."
        : "The image is deleted from all nodes.",
      destroys: name,
      command: () => ["image", "delete", name],
      run: () => api.image.deleteImage({ name, uid: image.uid }),
    }),
  ];
}
