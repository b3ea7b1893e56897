import { clusterURL, vmURL } from "../state/route";

export const vmLink = (name?: string) => name && <a href={vmURL(name)}>{name}</a>;
export const hostLink = (host?: string) => host && <a href={clusterURL({ host })}>{host}</a>;
export const vmLinks = (names: string[]) => (names.length ? <span class="words">{names.map(vmLink)}</span> : "");
