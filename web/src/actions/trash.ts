import { TrashOutcome, type TrashForecast } from "@api/disk";
import type { CallOptions } from "@connectrpc/connect";
import { api } from "../api/client";

const namesWith = (disks: TrashForecast[], outcome: TrashOutcome) =>
  disks
    .filter((disk) => disk.outcome === outcome)
    .map(({ disk }) => disk)
    .join(", ");

/** Returns the parts of a deleting action that show which data the trash can keep. */
export const trashForecast = (request: { volumes?: string[]; vms?: string[] }) => ({
  // Without a forecast, as from an older server, the form promises nothing.
  plan: (_: unknown, options: CallOptions): Promise<TrashForecast[]> =>
    api.disk.forecastTrash(request, options).then(
      ({ disks }) => disks,
      () => [],
    ),
  preview(disks: TrashForecast[]) {
    const kept = namesWith(disks, TrashOutcome.KEPT);
    return kept && `The data of ${kept} go to the trash, which 'blixard disk list --trash' shows.`;
  },
  risk(_: unknown, disks: TrashForecast[] = []) {
    const purged = namesWith(disks, TrashOutcome.PURGED);
    return purged && `The trash can't keep ${purged}, because space is short. These data are lost permanently.`;
  },
});
