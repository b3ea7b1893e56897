// Package packaging has the files that install Blixard on a machine: systemd units, the configuration file,
// and the description of the .deb and the .rpm. scripts/package builds the packages from them.
package packaging

import (
	"embed"
	"strings"
)

// The systemd units of a node.
const (
	// DaemonUnit runs 'blixard serve'. A restart of this unit disturbs no VM.
	DaemonUnit = "blixard.service"
	// GuestsUnit shuts the guests down when it stops.
	GuestsUnit = "blixard-guests.service"
)

// DataDir is the directory for whose mount the units of the system wait.
const DataDir = "/var/lib/blixard"

//go:embed systemd
var files embed.FS

// Units returns the text of each unit by its name, for the system's service manager or for a user's.
// program is the absolute path of blixard, or empty if systemd finds it in /usr/local/bin or /usr/bin.
func Units(program string, user bool) map[string]string {
	var changes []string // pairs of an old text and a new one
	if program != "" {
		changes = append(changes, "=blixard ", "="+quoteForSystemd(program)+" ")
	}
	if user {
		changes = append(changes, "multi-user.target", "default.target")
		changes = append(changes, "RequiresMountsFor="+DataDir+"\n", "")
	}
	replacer := strings.NewReplacer(changes...)

	units := map[string]string{}
	for _, name := range []string{DaemonUnit, GuestsUnit} {
		text, _ := files.ReadFile("systemd/" + name) // embedded
		units[name] = replacer.Replace(string(text))
	}
	return units
}

// MountsDropIn returns the text of a drop-in with which a unit also waits for the mounts of other directories.
func MountsDropIn(dirs []string) string {
	var text strings.Builder
	text.WriteString("# Written by Blixard from its configuration, at each start by a command.\n[Unit]\n")
	for _, dir := range dirs {
		text.WriteString("RequiresMountsFor=" + quoteForSystemd(dir) + "\n")
	}
	return text.String()
}

// quoteForSystemd returns a path as one word of a command line in a unit; see systemd.syntax(7).
func quoteForSystemd(path string) string {
	escaper := strings.NewReplacer(`\`, `\\`, `"`, `\"`, `%`, `%%`, "\n", `\n`)
	return `"` + escaper.Replace(path) + `"`
}
