package draft

import (
	"fmt"
	"maps"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/rpc/resource"
)

// VM is a VM as its user described it.
type VM struct {
	specfile.VM
	Project     string
	Annotations map[string]string
	TakeOver    *blixardv1.TakeOver
	// Existing is the VM that the draft updates, or nil.
	Existing *blixardv1.VM
	// See UpdateVMRequest.
	ResolveImage bool
	DetachPaths  []string
	// VolumeBytes has the sizes of missing volumes by their names (default NewVolumeBytes).
	VolumeBytes map[string]uint64

	dir         string // the base of relative paths; empty for the working directory
	hasNewFlake bool   // a flag has named the flake, so it must be evaluated
}

// NewVolumeBytes is the default size of a volume.
const NewVolumeBytes = vmspec.DefaultSparseMiB << 20

// New returns a draft with an empty spec.
func New(name string) *VM {
	return &VM{VM: specfile.VM{Name: name, Spec: &blixardv1.VMSpec{}}, Annotations: map[string]string{}}
}

// Of returns a copy of an existing VM, as its user wrote it.
func Of(vm *blixardv1.VM) *VM {
	clone := proto.CloneOf(vm)
	d := New(clone.GetName())
	d.Labels = clone.GetLabels()
	d.Spec = clone.GetSpec()
	d.Existing = vm
	maps.Copy(d.Annotations, clone.GetAnnotations())
	return d
}

// Validate returns the first error that the cluster would find in a draft without reading its state.
// The error has the line of the file. The references must be resolved.
func (d *VM) Validate() error {
	if invalid := resource.ValidateVM(d.Name, d.Labels, d.Spec); invalid != nil {
		return d.Locate(invalid)
	}
	return nil
}

// LocateRefusal gives an error of the cluster about a field of the spec the name and line of the file.
// Any other error is returned unchanged.
func (d *VM) LocateRefusal(err error) error {
	detail, _ := apierr.Refused(err)
	if connect.CodeOf(err) != connect.CodeInvalidArgument || !strings.HasPrefix(detail.GetField(), "spec.") {
		return err
	}
	return d.Locate(apierr.PublicDetail(detail))
}

// SetFlake parses REF[#ATTR] as Nix does. A local directory is packed and uploaded; the hosts fetch
// any other reference.
func (d *VM) SetFlake(flag, text string) error {
	where, attribute, _ := strings.Cut(text, "#")
	flake := &blixardv1.Flake{Attribute: attribute}
	d.Spec.Source = &blixardv1.VMSpec_Flake{Flake: flake}
	d.hasNewFlake = true

	if path, isLocal := localFlake(where); isLocal {
		flake.From = &blixardv1.Flake_Packed{Packed: d.Refer(flag, path, packedFlake)}
		return nil
	}
	if hasScheme := strings.Contains(where, ":"); hasScheme {
		flake.From = &blixardv1.Flake_Ref{Ref: where}
		return nil
	}

	next := "write a directory as ./" + where
	if strings.Contains(where, "/") {
		next += ", or github:" + where
	}
	return &failure.Failure{
		Code: failure.ExitUsage,
		What: fmt.Sprintf("%s %s: this is neither a directory nor a remote flake", flag, text),
		Next: next,
	}
}

// localFlake returns the directory of a flake reference, and reports whether the reference is local.
func localFlake(ref string) (string, bool) {
	path, hasPathScheme := strings.CutPrefix(ref, "path:")
	if path == "" {
		return ".", true
	}

	firstElement, _, _ := strings.Cut(path, "/")
	isAbsolute := firstElement == ""
	isRelative := firstElement == "." || firstElement == ".."
	return path, hasPathScheme || isAbsolute || isRelative
}

// SetIfGiven sets a field to the value of a flag, unless the flag is missing.
func SetIfGiven[T any](field *T, flag *T) {
	if flag != nil {
		*field = *flag
	}
}

// CopiesFlag sets a number of copies from a flag, unless that is missing.
func CopiesFlag(field *uint32, flag string, n *uint32) error {
	if n == nil {
		return nil
	}
	if *n < 1 || *n > 3 {
		return failure.Usagef("%s %d is out of range: want 1 to 3", flag, *n)
	}
	*field = *n
	return nil
}

// EnumFlag sets an enum field from the value of a flag, unless that is empty.
func EnumFlag[E interface {
	~int32
	protoreflect.Enum
}](field *E, flag, text string) error {
	if text == "" {
		return nil
	}

	number, err := specfile.ParseEnum(flag, (*field).Descriptor(), text)
	if err != nil {
		return err
	}
	*field = E(number)
	return nil
}

// BackupFlag sets the schedule of a VM or a volume, if --backup is given. The value default clears it.
func BackupFlag(field, value *string) error {
	if value == nil {
		return nil
	}
	if *value == "default" {
		*field = ""
		return nil
	}

	if err := vmspec.CheckBackup(*value); err != nil {
		return &failure.Failure{Code: failure.ExitUsage, What: "--backup: " + err.Message, Next: err.Advice}
	}
	*field = *value
	return nil
}
