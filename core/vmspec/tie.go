package vmspec

import (
	"cmp"
	"encoding/json"
	"path"
	"slices"
	"strings"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// A tie is something that keeps a VM from starting on another host with its data. This file finds those that a spec
// shows. Package cluster adds those that depend on the hosts, and the advice.

// TieKind is the value of HostTie.kind.
type TieKind string

// The kinds of ties. A comment describes HostTie.subject, which is otherwise empty.
const (
	TieLiveShare      TieKind = "LiveShare"      // the directory
	TieShare          TieKind = "Share"          // the directory, which the guest may write
	TieHostImage      TieKind = "HostImage"      // the file, which the guest may write
	TieReadOnlyPath   TieKind = "ReadOnlyPath"   // the share, the image or the credential
	TieInterface      TieKind = "Interface"      // the tap, the macvtap or the bridge
	TieDevice         TieKind = "Device"         // its kind or its address
	TieDirectory      TieKind = "Directory"      // what the VM keeps outside of its volumes, if that is known
	TieReadOnlyVolume TieKind = "ReadOnlyVolume" // its name
	TieLabels         TieKind = "Labels"         // those that no other host has
	TieOneCopy        TieKind = "OneCopy"
	TieNoPolicy       TieKind = "NoPolicy" // a flake without disks waits for its host by default
)

// NewTie returns a tie without its VM and its advice.
func NewTie(kind TieKind, subject string) *blixardv1.HostTie {
	return &blixardv1.HostTie{Kind: string(kind), Subject: subject}
}

// KindOfTie returns the kind of a tie.
func KindOfTie(tie *blixardv1.HostTie) TieKind { return TieKind(tie.GetKind()) }

// Ties returns the ties of a spec. built is as for bootspec.PathUses. isShared reports whether other hosts have the
// same files at a path.
func Ties(spec *blixardv1.VMSpec, built []string, isShared func(path string) bool) (ties []*blixardv1.HostTie) {
	// What only prevents copies is no tie for a VM that starts elsewhere without them.
	needsCopies := NeedsCopies(spec)
	for _, use := range bootspec.PathUses(spec, built) {
		if isPartOfOuterShare(spec, use.Path) {
			continue
		}
		tie := tieOfPath(use)
		preventsCopies := KindOfTie(tie) == TieHostImage && needsCopies && len(OwnDisks(spec)) > 0
		if use.Kind == bootspec.LivePath || preventsCopies || !isShared(use.Path) {
			ties = append(ties, tie)
		}
	}

	for _, name := range unlabelledInterfaces(spec) {
		ties = append(ties, NewTie(TieInterface, name))
	}
	if needsCopies {
		ties = slices.Concat(ties, deviceTies(spec), directoryTies(spec))
	}
	return ties
}

// NeedsCopies reports whether a VM can start on another host only with a copy of its data.
func NeedsCopies(spec *blixardv1.VMSpec) bool {
	return KeepsData(spec) && spec.GetOnHostLoss() != blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
}

// isPartOfOuterShare reports whether a share is no tie of its own, because each remedy for the share around it covers both.
func isPartOfOuterShare(spec *blixardv1.VMSpec, source string) bool {
	return spec.GetFlake().GetConfig().OuterShare(source) != nil
}

func tieOfPath(use bootspec.PathUse) *blixardv1.HostTie {
	kind := TieShare
	switch {
	case use.Kind == bootspec.LivePath:
		kind = TieLiveShare
	case use.ReadOnly:
		kind = TieReadOnlyPath
	case use.Kind == bootspec.ImagePath:
		kind = TieHostImage
	}

	tie := NewTie(kind, use.Path)
	tie.Importable = use.Importable || kind == TieLiveShare
	return tie
}

// unlabelledInterfaces returns the taps, macvtaps and bridges of a VM that requires no label. Blixard does not know
// where they lead, so only a label can tell which hosts have the same network.
func unlabelledInterfaces(spec *blixardv1.VMSpec) []string {
	if len(spec.GetRequire()) > 0 {
		return nil
	}
	return OwnInterfaces(spec)
}

// OwnInterfaces returns the taps, macvtaps and bridges by which a VM uses networks of its host.
func OwnInterfaces(spec *blixardv1.VMSpec) (names []string) {
	config := spec.GetFlake().GetConfig()
	names = slices.Clone(config.GetHostInterfaces())
	if config.GetNeedsBridgeHelper() {
		names = append(names, config.HostLinks...)
	}
	for _, nic := range spec.GetInterfaces() {
		if tap := nic.GetTap(); tap != nil {
			names = append(names, cmp.Or(tap.Name, tap.Bridge, "tap"))
		}
	}
	return names
}

// InternalInterfaces returns the OwnInterfaces whose networks exist only inside of a NixOS host, according to the record of a deploy.
// No decision of the cluster depends on them.
func InternalInterfaces(spec *blixardv1.VMSpec, annotations map[string]string) []string {
	own := OwnInterfaces(spec)
	var record struct {
		InternalNetworks []string `json:"internalNetworks"`
	}
	if len(own) == 0 || json.Unmarshal([]byte(annotations[RecordAnnotation]), &record) != nil {
		return nil
	}
	return slices.DeleteFunc(own, func(name string) bool { return !slices.Contains(record.InternalNetworks, name) })
}

func deviceTies(spec *blixardv1.VMSpec) (ties []*blixardv1.HostTie) {
	for _, device := range spec.GetDevices() {
		ties = append(ties, NewTie(TieDevice, device.GetKind()))
	}
	for _, address := range spec.GetFlake().GetConfig().GetPciDevices() {
		ties = append(ties, NewTie(TieDevice, address))
	}
	return ties
}

// directoryTies returns what a VM keeps in its working directory, or has besides its volumes and mounts.
func directoryTies(spec *blixardv1.VMSpec) (ties []*blixardv1.HostTie) {
	config := spec.GetFlake().GetConfig()
	for _, mount := range config.GetMounts() {
		if !path.IsAbs(mount.GetSource()) && !isPartOfOuterShare(spec, mount.GetSource()) {
			tie := NewTie(TieDirectory, mount.GetSource())
			tie.Importable = bootspec.IsImportable(mount)
			ties = append(ties, tie)
		}
	}
	for i, volume := range config.GetVolumes() {
		if !bootspec.IsPlainImage(config, i) {
			ties = append(ties, NewTie(TieDirectory, volume.GetImage()))
		}
	}
	for _, other := range config.GetOtherStorage() {
		if !slices.Contains(config.PciDevices, other) {
			ties = append(ties, NewTie(TieDirectory, other))
		}
	}

	if len(ties) == 0 && bootspec.HasDirectory(spec) {
		ties = append(ties, NewTie(TieDirectory, ""))
	}
	return ties
}

// tieNouns names the ties of each kind. A subject follows the noun, which gets an s before several.
var tieNouns = map[TieKind]string{
	TieLiveShare:      "the live share",
	TieShare:          "the share",
	TieHostImage:      "the image",
	TieReadOnlyPath:   "the read-only path",
	TieInterface:      "the interface",
	TieDevice:         "the device",
	TieDirectory:      "the use of",
	TieReadOnlyVolume: "the read-only volume",
	TieLabels:         "the requirement",
	TieOneCopy:        "disks with one copy",
	TieNoPolicy:       "the default of on_host_loss",
}

// DescribeTies returns a list of nouns, such as "the shares /a and /b, and the interface tap0".
func DescribeTies(ties []*blixardv1.HostTie) string {
	var kinds []TieKind
	subjects := map[TieKind][]string{}
	for _, tie := range ties {
		kind := KindOfTie(tie)
		if !slices.Contains(kinds, kind) {
			kinds = append(kinds, kind)
		}
		if tie.Subject != "" && !slices.Contains(subjects[kind], tie.Subject) {
			subjects[kind] = append(subjects[kind], tie.Subject)
		}
	}

	var phrases []string
	for _, kind := range kinds {
		phrases = append(phrases, describeSubjects(kind, subjects[kind]))
	}
	return strings.Join(phrases, ", and ")
}

func describeSubjects(kind TieKind, subjects []string) string {
	noun := tieNouns[kind]
	last := len(subjects) - 1
	switch {
	case last < 0 && kind == TieDirectory:
		return "the disk directory"
	case last < 0:
		return noun
	case last == 0:
		return noun + " " + subjects[0]
	case kind != TieDirectory:
		noun += "s"
	}
	return noun + " " + strings.Join(subjects[:last], ", ") + " and " + subjects[last]
}

// GroupByAdvice returns the ties that the same advice ends, in the order of their first ones.
func GroupByAdvice(ties []*blixardv1.HostTie) (groups [][]*blixardv1.HostTie) {
	indexOf := map[string]int{}
	for _, tie := range ties {
		i, isKnown := indexOf[tie.Advice]
		if !isKnown {
			i = len(groups)
			indexOf[tie.Advice] = i
			groups = append(groups, nil)
		}
		groups[i] = append(groups[i], tie)
	}
	return groups
}
