package bootspec

import (
	"fmt"
	"path"
	"slices"
	"strings"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// OriginalsOf returns the directories in which microvm.nix would run the same VM. takenOver is the directory of the VM's
// take-over, or "". A replica or a clone has another name than its configuration.
func OriginalsOf(vmName string, spec *blixardv1.VMSpec, takenOver string) (dirs []string) {
	if takenOver != "" {
		dirs = append(dirs, takenOver)
	}
	if spec.GetNixos() == nil && spec.GetFlake() == nil {
		return dirs
	}

	names := []string{vmName, configurationName(spec.GetFlake().GetAttribute())}
	if spec.GetNixos() != nil && spec.Service != "" {
		names = append(names, path.Base(spec.Service))
	}
	for _, name := range names {
		dir := path.Join(MicrovmStateDir, name)
		if path.Dir(dir) == MicrovmStateDir && !slices.Contains(dirs, dir) {
			dirs = append(dirs, dir)
		}
	}
	return dirs
}

// configurationName returns the name that microvm.nix has for the VM at an attribute of a flake, such as web for
// nixosConfigurations.host.config.microvm.vms.web.
func configurationName(attribute string) string {
	if _, hosted, isHosted := strings.Cut(attribute, ".config.microvm.vms."); isHosted {
		attribute = hosted
	}
	attribute, _, _ = strings.Cut(attribute, ".config.") // the runner of a configuration

	if before, isQuoted := strings.CutSuffix(attribute, `"`); isQuoted {
		return before[strings.LastIndexByte(before, '"')+1:]
	}
	return attribute[strings.LastIndexByte(attribute, '.')+1:]
}

// OriginalPrefix begins the names that microvm.nix gives to the service and to the hypervisor of a VM.
const OriginalPrefix = "microvm@"

// OriginalService returns the service of the VM of microvm.nix with a directory, such as microvm@mail.
func OriginalService(dir string) string { return OriginalPrefix + OriginalInstance(dir) }

// OriginalInstance returns the name that the VM of microvm.nix with a directory has in its units. That module puts the name
// into a unit as it is, with its dashes. Only the characters that no unit can have are escaped, as systemctl does, which
// would otherwise take * for a pattern.
func OriginalInstance(dir string) string {
	const valid = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789:-_.\\@"

	var instance strings.Builder
	for _, b := range []byte(path.Base(dir)) {
		if strings.IndexByte(valid, b) >= 0 {
			instance.WriteByte(b)
		} else {
			fmt.Fprintf(&instance, `\x%02x`, b)
		}
	}
	return instance.String()
}
