package draft

import (
	"cmp"
	"maps"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	"github.com/blixard/blixard/nixflake"
	"github.com/blixard/blixard/proto/advice"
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
	ResolveImage   bool
	DetachPaths    []string
	ReuseOriginals []string

	// movedTaps are those of --move-tap.
	movedTaps []*blixardv1.MovedTap

	// DryRun keeps Prepare from sending a flake.
	DryRun       bool
	FlakeOptions FlakeOptions
	// KeepsOptions is set if the command is not meant to apply the options of blixard.vms.
	KeepsOptions bool
	// Flake and FlakeVM are set when the flake of the spec is evaluated.
	Flake   *Flake
	FlakeVM *blixardv1.FlakeVM

	dir string // the base of relative paths; empty for the working directory
	// evaluated is the flake from which the spec has its system, or nil if that is not known.
	evaluated *blixardv1.Flake
	// uploads are the results of MountUpload.
	uploads []localUpload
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
	d.evaluated = vm.GetSpec().GetFlake()
	maps.Copy(d.Annotations, clone.GetAnnotations())
	return d
}

// Replace makes the draft of a file an update of a VM, which may be nil. The VM keeps the shares that have become its disks,
// and the changes of its interfaces.
func (d *VM) Replace(vm *blixardv1.VM) {
	d.Existing = vm
	if flake := d.Spec.GetFlake(); flake != nil && len(flake.Imports) == 0 {
		flake.Imports = proto.CloneOf(vm.GetSpec()).GetFlake().GetImports()
	}
	if flake := d.Spec.GetFlake(); flake != nil && flake.InterfaceChanges == nil {
		flake.InterfaceChanges = proto.CloneOf(vm.GetSpec().GetFlake().GetInterfaceChanges())
	}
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

// SetFlake parses REF[#ATTR] as Nix does. The VM keeps its imports, and the changes of its interfaces.
func (d *VM) SetFlake(flag, text string) error {
	ref, attribute, _ := strings.Cut(text, "#")
	flake := &blixardv1.Flake{Ref: cmp.Or(ref, "."), Attribute: attribute, Imports: d.Spec.GetFlake().GetImports()}
	flake.InterfaceChanges = d.Spec.GetFlake().GetInterfaceChanges()
	d.Spec.Source = &blixardv1.VMSpec_Flake{Flake: flake}
	d.evaluated = nil
	return checkFlakeRef(flag+" "+text, flake.Ref)
}

// checkFlakeRef refuses a reference that Nix would look up in the user's registry. place begins the error.
func checkFlakeRef(place, ref string) error {
	if _, isLocal := nixflake.ParseLocalRef(ref); isLocal || strings.Contains(ref, ":") {
		return nil
	}

	next := "write a directory as " + advice.Word("./"+ref)
	if strings.Contains(ref, "/") {
		next += ", or " + advice.Word("github:"+ref)
	}
	return &failure.Failure{Code: failure.ExitUsage, What: place + ": this is neither a directory nor a remote flake", Next: next}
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
