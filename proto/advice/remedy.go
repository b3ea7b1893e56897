package advice

import (
	"errors"
	"fmt"
	"strings"
)

// Remedy is the advice of a host about a VM that can't start. It is a name and values, so that its words are always
// Blixard's own, although the cause beside it may quote a guest, an image or a program.
//
// A host keeps a remedy in a field. The state has only strings for its reports, so there the remedy follows the cause as
// a marker of package core/text ([Remedy.After]). The host removes the bytes of markers from the cause first.
type Remedy struct {
	Name   RemedyName `json:"name"`
	Values []string   `json:"values,omitempty"`
}

// RemedyName selects the sentence of a remedy. The state stores these names.
type RemedyName string

// The remedies, whose sentences are below.
const (
	AllowBlock        RemedyName = "RemedyAllowBlock"
	CreateDirectory   RemedyName = "RemedyCreateDirectory"
	CreateImage       RemedyName = "RemedyCreateImage"
	DisableAutostart  RemedyName = "RemedyDisableAutostart"
	EndUse            RemedyName = "RemedyEndUse"
	EnlargeImport     RemedyName = "RemedyEnlargeImport"
	EnlargeVolume     RemedyName = "RemedyEnlargeVolume"
	MountOrAccept     RemedyName = "RemedyMountOrAccept"
	MountOriginal     RemedyName = "RemedyMountOriginal"
	MountPath         RemedyName = "RemedyMountPath"
	MountSharedPath   RemedyName = "RemedyMountSharedPath"
	NameConfiguration RemedyName = "RemedyNameConfiguration"
	ProvideFiles      RemedyName = "RemedyProvideFiles"
	RepairDisk        RemedyName = "RemedyRepairDisk"
	ReplaceShare      RemedyName = "RemedyReplaceShare"
	ReuseOriginal     RemedyName = "RemedyReuseOriginal"
	ShutDownOriginal  RemedyName = "RemedyShutDownOriginal"
	StopService       RemedyName = "RemedyStopService"
	StopWriter        RemedyName = "RemedyStopWriter"
)

// Each value of a sentence is a word of a command.
var sentences = map[RemedyName]string{
	AllowBlock:        "on NixOS, rebuild the host with the newest module services.blixard; elsewhere, let the daemon write to /etc/systemd/system.control as root",
	CreateDirectory:   "mount or restore it, or begin with an empty directory: mkdir -p %[1]s",
	CreateImage:       "mount or restore it, or create a new image with truncate and mkfs",
	DisableAutostart:  "set autostart = false in microvm.vms, or remove the VM from microvm.autostart",
	EndUse:            "end that use",
	EnlargeImport:     "run 'blixard vm unshare %[1]s %[2]s --size %[3]s'",
	EnlargeVolume:     "create a larger one",
	MountOrAccept:     "mount it; if the path has the right data now, run 'blixard vm accept-share %[1]s %[2]s'",
	MountOriginal:     "mount its file system; if it is meant to be empty, put any file into it",
	MountPath:         "mount or restore it",
	MountSharedPath:   "mount it; if it is one file system on all hosts, run 'touch %[1]s'; if each host has its own, make the share read-only",
	NameConfiguration: "name the NixOS configuration of the flake and not its package; in a NixOS spec, list the image in nixos.disks",
	ProvideFiles:      "provide its files on this host; if it is meant to be empty, run 'touch %[1]s'",
	RepairDisk: "if the disk has copies, run 'blixard volume verify %[1]s', and replace this copy, the writer's, with " +
		"'blixard volume repair %[1]s --from HOST', where HOST has a mirror; otherwise run 'blixard backup restore %[2]s'",
	ReplaceShare:     "use a disk in its place, add the path to shared_paths, or set copies to 1",
	ReuseOriginal:    "to use the outdated files anyway, run 'blixard vm update %[1]s --reuse-original %[2]s'",
	ShutDownOriginal: "shut down its guest",
	StopService:      "stop it with 'systemctl stop %[1]s'",
	StopWriter:       "stop the program that writes to it",
}

// IsKnown reports whether this version has a sentence for the name.
func (n RemedyName) IsKnown() bool { return sentences[n] != "" }

// With returns the remedy with these values.
func (n RemedyName) With(values ...string) *Remedy { return &Remedy{Name: n, Values: values} }

// For returns an error that has the text of cause, and the remedy for [RemedyOf].
func (n RemedyName) For(cause error, values ...string) error {
	return remediableError{cause, n.With(values...)}
}

type remediableError struct {
	error
	remedy *Remedy
}

func (e remediableError) Unwrap() error { return e.error }

// RemedyOf returns the first remedy in an error, or nil.
func RemedyOf(err error) *Remedy {
	found, _ := errors.AsType[remediableError](err)
	return found.remedy
}

// String returns the sentence of the remedy, or "" for nil.
func (r *Remedy) String() string {
	if r == nil {
		return ""
	}
	sentence := sentences[r.Name]
	if !strings.Contains(sentence, "%") { // Sprintf would append a complaint about unused values
		return sentence
	}

	words := make([]any, len(r.Values))
	for i, value := range r.Values {
		words[i] = Word(value)
	}
	return fmt.Sprintf(sentence, words...)
}

// A marker is MarkerBegin, a name, its arguments, each after a MarkerNext, and MarkerEnd.
const (
	MarkerBegin = '\x1e'
	MarkerNext  = '\x1d'
	MarkerEnd   = '\x1f'
)

const (
	markerBytes = string(MarkerBegin) + string(MarkerNext) + string(MarkerEnd)
	// beforeRemedy joins a cause and its remedy where both are shown as one sentence, as in a table.
	beforeRemedy = "; "
)

// Unmarked returns a text in which nothing can be taken for a marker.
func Unmarked(text string) string {
	return strings.Map(func(r rune) rune {
		if strings.ContainsRune(markerBytes, r) {
			return ' '
		}
		return r
	}, text)
}

// After returns a message for the state: the cause, and then the remedy as a marker, unless that is nil.
func (r *Remedy) After(cause string) string {
	if r == nil {
		return cause
	}
	parts := []string{string(r.Name)}
	for _, value := range r.Values {
		parts = append(parts, Unmarked(value))
	}
	return cause + beforeRemedy + string(MarkerBegin) + strings.Join(parts, string(MarkerNext)) + string(MarkerEnd)
}

// CutRemedy undoes [Remedy.After]. Any other message is returned whole, with nil.
func CutRemedy(message string) (cause string, _ *Remedy) {
	cause, marker, hasMarker := strings.CutLast(message, beforeRemedy+string(MarkerBegin))
	marker, isComplete := strings.CutSuffix(marker, string(MarkerEnd))
	isOneMarker := hasMarker && isComplete && !strings.ContainsAny(marker, string(MarkerBegin)+string(MarkerEnd))

	parts := strings.Split(marker, string(MarkerNext))
	name := RemedyName(parts[0])
	if !isOneMarker || !name.IsKnown() {
		return message, nil
	}
	return cause, name.With(parts[1:]...)
}

// DiskFault is the report of a guest's agent about a disk that it can't mount. A guest is not trusted, so it
// reports only a reason, and bootspec.RemedyFor chooses the advice.
type DiskFault struct {
	Reason string `json:"reason"`
	// Volume is empty for the disk with the writable layers.
	Volume string `json:"volume,omitempty"`
}

// The reasons of a DiskFault.
const (
	DiskDamaged  = "Damaged"
	DiskTooSmall = "TooSmall"
)
