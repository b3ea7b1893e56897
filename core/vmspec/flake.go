package vmspec

import (
	"fmt"
	"math"
	"path"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/hypervisor"
)

// maxConfigItems limits each list of a MicrovmConfig.
const maxConfigItems = 256

const (
	maxFlakeRef  = 2048
	maxAttribute = 256
)

func checkFlake(s *blixardv1.VMSpec) *logv1.Error {
	const field = "spec.flake"
	flake := s.GetFlake()
	if attribute := flake.GetAttribute(); attribute != "" {
		if err := checkFlakeAttribute(field+".attribute", attribute); err != nil {
			return err
		}
	}
	if flake.GetStorePath() == "" {
		return text.Invalid(field, text.FlakeMissing)
	}
	if err := checkMicrovmConfig(s); err != nil {
		return err
	}
	if err := checkImports(s); err != nil {
		return err
	}
	if err := checkInterfaceChanges(flake.InterfaceChanges); err != nil {
		return err
	}

	if !isAbsolutePath(flake.StorePath) {
		return text.Invalid(field+".store_path", text.PathInvalid, flake.StorePath)
	}
	if flake.Derivation != "" && !isAbsolutePath(flake.Derivation) {
		return text.Invalid(field+".derivation", text.PathInvalid, flake.Derivation)
	}
	if flake.SourceNode != "" && !isToken(flake.SourceNode, maxAttribute, visibleRune) {
		return text.Invalid(field+".source_node", text.FlakeSourceInvalid, flake.SourceNode)
	}

	// Only people and clients read the reference, so it may also be a path of another machine.
	if err := CheckFlakeHasNoSecret(field+".ref", flake.Ref); err != nil {
		return err
	}
	if len(flake.Ref) > maxFlakeRef || strings.ContainsFunc(flake.Ref, isControl) {
		return text.Invalid(field+".ref", text.FlakeRefInvalid, flake.Ref)
	}
	return nil
}

func isControl(r rune) bool { return r < ' ' || (r >= 0x7f && r < 0xa0) }

// ValidateRemoteFlake checks a flake that a host is asked to evaluate. An attribute may be empty.
func ValidateRemoteFlake(ref string, attributes []string) *logv1.Error {
	for _, attribute := range attributes {
		if attribute == "" {
			continue
		}
		if err := checkFlakeAttribute("attributes", attribute); err != nil {
			return err
		}
	}
	return checkFlakeRef("ref", ref)
}

// withoutOrigin returns a flake without the fields that tell where its system has come from.
func withoutOrigin(flake *blixardv1.Flake) *blixardv1.Flake {
	return &blixardv1.Flake{StorePath: flake.GetStorePath(), Config: flake.GetConfig(), Imports: flake.GetImports(), InterfaceChanges: flake.GetInterfaceChanges()}
}

// SameSystem reports whether two flakes give a VM the same runner and values, wherever they were evaluated. Both may be nil.
func SameSystem(a, b *blixardv1.Flake) bool { return logv1.Equal(withoutOrigin(a), withoutOrigin(b)) }

// checkFlakeRef checks a reference of the form SCHEME:REST. Schemes that name something local to one machine are refused.
func checkFlakeRef(field, ref string) *logv1.Error {
	if err := CheckFlakeHasNoSecret(field, ref); err != nil { // the other errors quote the reference
		return err
	}

	refRune := func(r rune) bool { return visibleRune(r) && !strings.ContainsRune("\"'`\\#${}<>", r) }
	if !isToken(ref, maxFlakeRef, refRune) {
		return text.Invalid(field, text.FlakeRefInvalid, ref)
	}

	scheme, rest, _ := strings.Cut(ref, ":")
	hasScheme := lowerRune(rune(ref[0])) && rest != ""
	isLocal := scheme == "path" || scheme == "file" || scheme == "flake" || strings.HasSuffix(scheme, "+file")
	if !hasScheme || isLocal {
		return text.Invalid(field, text.FlakeRefInvalid, ref)
	}
	return nil
}

// secretKeyWords are the parts of names by which a query is recognized to have a credential.
var secretKeyWords = []string{"token", "secret", "pass", "pwd", "key", "sig", "auth", "credential", "jwt"}

// CheckFlakeHasNoSecret refuses a reference with a credential, because the spec, its history and the events show the
// reference to each reader. The error does not quote it. A user name counts too, except for SSH, because it may be a token.
func CheckFlakeHasNoSecret(field, ref string) *logv1.Error {
	location, query, _ := strings.Cut(ref, "?")
	scheme, rest, _ := strings.Cut(location, "://")
	authority, _, _ := strings.Cut(rest, "/")
	user, _, hasUser := strings.Cut(authority, "@")
	hasSecret := hasUser && (strings.Contains(user, ":") || !strings.HasSuffix(scheme, "ssh"))

	for parameter := range strings.SplitSeq(strings.ToLower(query), "&") {
		key, _, _ := strings.Cut(parameter, "=")
		verifiesCommits := key == "keytype" || strings.HasPrefix(key, "publickey")
		if !verifiesCommits && slices.ContainsFunc(secretKeyWords, func(word string) bool { return strings.Contains(key, word) }) {
			hasSecret = true
		}
	}

	if hasSecret {
		return text.Invalid(field, text.FlakeRefHasSecret)
	}
	return nil
}

// checkFlakeAttribute is checkAttribute, and also accepts names in quotes: a."b.c".
func checkFlakeAttribute(field, attribute string) *logv1.Error {
	pieces := strings.Split(attribute, `"`)
	isValid := len(attribute) <= maxAttribute && len(pieces)%2 == 1
	for i := 1; i < len(pieces); i += 2 {
		isValid = isValid && isToken(pieces[i], maxAttribute, visibleRune)
		pieces[i] = "plain"
	}

	if !isValid || checkAttribute(field, strings.Join(pieces, "")) != nil {
		return text.Invalid(field, text.AttributeInvalid, attribute)
	}
	return nil
}

// checkAttribute checks a path of attributes: a.b.c.
func checkAttribute(field, attribute string) *logv1.Error {
	if len(attribute) > maxAttribute {
		return text.Invalid(field, text.AttributeInvalid, attribute)
	}

	partRune := func(r rune) bool { return wordRune(r) || r == '+' }
	for part := range strings.SplitSeq(attribute, ".") {
		if !isToken(part, maxAttribute, partRune) || part[0] == '-' {
			return text.Invalid(field, text.AttributeInvalid, attribute)
		}
	}
	return nil
}

// checkMicrovmConfig checks the values of a flake, and that the spec has no others.
func checkMicrovmConfig(s *blixardv1.VMSpec) *logv1.Error {
	const field = "spec.flake.config."
	config := s.GetFlake().GetConfig()
	if config == nil {
		return nil
	}

	switch {
	case config.Hypervisor < blixardv1.Hypervisor_HYPERVISOR_QEMU || config.Hypervisor > blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER:
		return text.Invalid(field+"hypervisor", text.Unknown, int32(config.Hypervisor), "qemu, cloud-hypervisor or firecracker")
	case config.Vcpus < 1 || config.Vcpus > maxVCPUs:
		return text.Invalid(field+"vcpus", text.OutOfRange, config.Vcpus, 1, maxVCPUs)
	case config.MemoryMiB() < minMemoryMiB || config.MemoryMiB() > maxMemoryMiB:
		return text.Invalid(field+"memory_bytes", text.SizeOutOfRange, config.MemoryMiB(), minMemoryMiB, maxMemoryMiB)
	case config.DiskMiB() > MaxDiskMiB:
		return text.Invalid(field+"disk_bytes", text.DisksTooLarge, config.DiskMiB())
	}

	// The spec may repeat a value of the flake, but not differ from it.
	switch {
	case s.Vcpus != 0 && s.Vcpus != config.Vcpus:
		return text.Invalid("spec.vcpus", text.FlakeDecides, "microvm.vcpu", config.Vcpus, s.Vcpus)
	case s.MemoryMiB() != 0 && s.MemoryMiB() != config.MemoryMiB():
		return text.Invalid("spec.memory_bytes", text.FlakeDecides, "microvm.mem", config.MemoryMiB(), s.MemoryMiB())
	case s.Hypervisor != blixardv1.Hypervisor_HYPERVISOR_UNSPECIFIED && s.Hypervisor != config.Hypervisor:
		decided := hypervisor.NameOf(config.Hypervisor)
		return text.Invalid("spec.hypervisor", text.FlakeDecides, "microvm.hypervisor", decided, hypervisor.NameOf(s.Hypervisor))
	}
	return checkConfigLists(config)
}

func checkConfigLists(config *blixardv1.MicrovmConfig) *logv1.Error {
	const field = "spec.flake.config."
	var images []string
	for _, volume := range config.Volumes {
		images = append(images, volume.GetImage())
	}

	var activationValues []string
	if a := config.Activation; a != nil {
		activationValues = []string{a.Program, a.Kernel, a.Initrd, a.KernelParameters, a.Machine, a.Inhibitors}
	}

	fits := func(p string) bool { return len(p) <= maxHostPath }
	return firstError(
		checkConfigMounts(field+"mounts", config.Mounts),
		checkConfigOrigins(field+"volumes", config.Volumes),
		checkItems(field+"host_credentials", config.HostCredentials, text.PathInvalid, isAbsolutePath),
		checkItems(field+"host_interfaces", config.HostInterfaces, text.InterfaceNameInvalid, isInterfaceName),
		checkItems(field+"host_links", config.HostLinks, text.InterfaceNameInvalid, isInterfaceName),
		checkItems(field+"pci_devices", config.PciDevices, text.PCIAddressInvalid, resemblesPCIAddress),
		checkConfigPorts(field+"ports", config.Ports),
		checkItems(field+"volumes", images, text.PathInvalid, fits),
		checkItems(field+"activation", activationValues, text.PathInvalid, fits),
		checkItems(field+"other_storage", config.OtherStorage, text.PathInvalid, fits),
	)
}

func checkConfigMounts(field string, mounts []*blixardv1.MicrovmMount) *logv1.Error {
	if len(mounts) > maxConfigItems {
		return text.Invalid(field, text.TooMany, len(mounts), maxConfigItems)
	}
	for i, mount := range mounts {
		if err := checkConfigMount(fmt.Sprintf("%s[%d]", field, i), mount); err != nil {
			return err
		}
	}
	return nil
}

func checkConfigOrigins(field string, volumes []*blixardv1.MicrovmVolume) *logv1.Error {
	for i, volume := range volumes {
		if err := checkInnerShares(fmt.Sprintf("%s[%d].inner_shares", field, i), volume); err != nil {
			return err
		}
		if volume.GetOrigin() == nil {
			continue
		}
		if err := checkConfigMount(fmt.Sprintf("%s[%d].origin", field, i), volume.Origin); err != nil {
			return err
		}
	}
	return nil
}

func checkConfigMount(field string, mount *blixardv1.MicrovmMount) *logv1.Error {
	source := mount.GetSource()
	isInDirectory := mount.IsShare() && !path.IsAbs(source) && !strings.HasPrefix(source+"/", "../")
	isCanonical := len(source) <= maxHostPath && path.Clean(source) == source
	if !isCanonical || !(isInDirectory || isAbsolutePath(source)) {
		return text.Invalid(field+".source", text.PathInvalid, source)
	}
	if len(mount.MountPoint) > maxHostPath {
		return text.Invalid(field+".mount_point", text.PathInvalid, mount.MountPoint)
	}
	return nil
}

func resemblesPCIAddress(s string) bool {
	return len(s) == len("0000:00:00.0") && strings.Count(s, ":") == 2
}

func isInterfaceName(name string) bool { return name != "" && len(name) <= interfaceNameLen }

func checkItems(field string, list []string, refusal *text.Template, valid func(string) bool) *logv1.Error {
	if len(list) > maxConfigItems {
		return text.Invalid(field, text.TooMany, len(list), maxConfigItems)
	}
	for i, item := range list {
		if !valid(item) {
			return text.Invalid(fmt.Sprintf("%s[%d]", field, i), refusal, item)
		}
	}
	return nil
}

func checkConfigPorts(field string, ports []*blixardv1.PortForward) *logv1.Error {
	if len(ports) > maxConfigItems {
		return text.Invalid(field, text.TooMany, len(ports), maxConfigItems)
	}
	for i, p := range ports {
		if p.HostPort < 1 || p.HostPort > math.MaxUint16 {
			return text.Invalid(fmt.Sprintf("%s[%d].host_port", field, i), text.OutOfRange, p.HostPort, 1, math.MaxUint16)
		}
		if _, known := blixardv1.Protocol_name[int32(p.Protocol)]; !known {
			return text.Invalid(fmt.Sprintf("%s[%d].protocol", field, i), text.Unknown, int32(p.Protocol), "tcp or udp")
		}
	}
	return nil
}

// ValidateTakeOver checks that a VM can take over a directory.
func ValidateTakeOver(spec *blixardv1.VMSpec, directory string) *logv1.Error {
	if spec.GetFlake() != nil && spec.Copies > 1 {
		return text.Invalid("take_over", text.TakeOverWithCopies)
	}
	if spec.GetFlake() == nil || !WaitsForHost(spec) {
		return text.Invalid("take_over", text.TakeOverNeedsFlake)
	}
	return checkPath("take_over.directory", directory)
}

// HostInterfaces returns the names that a NixOS VM chooses for interfaces of its host.
func HostInterfaces(spec *blixardv1.VMSpec) []string {
	config := spec.GetFlake().GetConfig()
	names := slices.Clone(config.GetHostInterfaces())
	// QEMU's guests share the vsock addresses of their host, so an address is reserved like the name of a tap.
	if cid := config.GetVsockCid(); cid != 0 {
		names = append(names, fmt.Sprintf("vsock%d", cid))
	}
	for _, iface := range spec.NixosInterfaces() {
		if name := iface.GetTap().GetName(); name != "" {
			names = append(names, name)
		}
	}
	return names
}
