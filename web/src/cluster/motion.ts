// Lets a tile glide from its old box to its new one.
import type { Box } from "./picture";

const maxMoves = 60;
const reducedMotion = matchMedia("(prefers-reduced-motion: reduce)");

// Both maps have the uids of VMs as keys.
const hosts = new Map<string, string>();
const origins = new Map<string, DOMPoint>();

export const tileID = (uid: string) => `tile-${uid}`;

function positionOf(element: Element) {
  const { x, y } = element.getBoundingClientRect();
  return new DOMPoint(x + scrollX, y + scrollY);
}

/** Records the positions of the tiles that change their box. The new picture must not be rendered yet. */
export function notePlaces(boxes: Box[]) {
  if (reducedMotion.matches) return;
  for (const { name, tiles } of boxes) {
    for (const { vm } of tiles) {
      if (hosts.get(vm.uid) === name) continue;
      const element = hosts.has(vm.uid) && origins.size < maxMoves && document.getElementById(tileID(vm.uid));
      if (element && element.checkVisibility({ contentVisibilityAuto: true })) origins.set(vm.uid, positionOf(element));
      hosts.set(vm.uid, name);
    }
  }
}

export function forgetPlaces() {
  hosts.clear();
  origins.clear();
}

export function glideIn(uid: string, element: Element) {
  const from = origins.get(uid);
  if (!from) return;
  origins.delete(uid);
  const to = positionOf(element);
  element.animate(
    { translate: [`${from.x - to.x}px ${from.y - to.y}px`, "0 0"] },
    { duration: 700, easing: "ease-in-out" },
  );
}
