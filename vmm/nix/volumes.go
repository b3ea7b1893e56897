package nix

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

var (
	interpreter = regexp.MustCompile(`^#! *(/\S+)`)
	pathLine    = regexp.MustCompile(`(?m)^[ \t]*PATH=\$PATH:\S+$`)
	imageTest   = regexp.MustCompile(`(?m)^[ \t]*if \[ ! -e '([^']+)' \]; then$`)
)

// VolumeImages returns the paths of the volumes that a runner creates if they are missing: see FormatCommand.
func VolumeImages(runner string) (images []string, _ error) {
	script, err := readScript(runner)
	if err != nil {
		return nil, fmt.Errorf("list the volumes of the runner: %w", err)
	}

	for _, match := range imageTest.FindAllStringSubmatch(string(script), -1) {
		images = append(images, match[1])
	}
	return images, nil
}

// FormatCommand returns the part of a runner's script that creates a volume in the working directory and formats it.
// microvm.nix writes that part for each volume with autoCreate (lib/volumes.nix).
func FormatCommand(runner, image string) (argv []string, err error) {
	script := Script(runner)
	shell := interpreter.FindStringSubmatch(script)
	imageBlock := regexp.MustCompile(`(?ms)^[ \t]*if \[ ! -e '` + regexp.QuoteMeta(image) + `' \]; then$.*?^[ \t]*fi$`)
	blocks := imageBlock.FindAllString(script, -1)
	if shell == nil || blocks == nil {
		return nil, fmt.Errorf("the runner has no commands that create %s, as microvm.nix writes them for autoCreate", image)
	}

	// The blocks find their programs through the script's PATH.
	commands := append(pathLine.FindAllString(script, -1), blocks...)
	return []string{shell[1], "-ec", strings.Join(commands, "\n")}, nil
}

// BypassesCache reports whether the QEMU of a runner opens a volume with O_DIRECT. The store disk, which has
// that by default since September 2026, is not a volume.
func BypassesCache(runner string) bool {
	return slices.ContainsFunc(Arguments(Script(runner)), func(arg string) bool {
		return strings.Contains(arg, ",cache=none") && !strings.HasPrefix(arg, "id=store,")
	})
}
