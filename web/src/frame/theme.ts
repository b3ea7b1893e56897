import { computed, effect, signal } from "@preact/signals";

const prefersDark = matchMedia("(prefers-color-scheme: dark)");
const systemIsDark = signal(prefersDark.matches);
prefersDark.onchange = () => (systemIsDark.value = prefersDark.matches);

const chosen = signal(localStorage.getItem("theme"));

/** The choice of the user, or else that of the system. */
export const theme = computed(() => chosen.value ?? (systemIsDark.value ? "dark" : "light"));
effect(() => void (document.documentElement.style.colorScheme = theme.value));

export const otherTheme = () => (theme.value === "dark" ? "light" : "dark");

export function switchTheme() {
  chosen.value = otherTheme();
  localStorage.setItem("theme", chosen.value);
}
