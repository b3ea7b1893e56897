package rollout

import (
	"fmt"
	"strings"

	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Project is the state that a source describes.
type Project struct {
	// Name may be empty for a flake. Such a project consists only of the VMs of its services.
	Name     string
	Services []*Service
	Volumes  []Resource[*blixardv1.CreateVolumeRequest]
	Networks []Resource[*blixardv1.CreateNetworkRequest]
	Secrets  []Resource[*blixardv1.CreateSecretRequest]
	// Skipped names the services whose VMs stay as they are. With Partial, so do all that Services lacks.
	Skipped []string
	Partial bool
	// Unselected has those of Skipped that the source describes. They count only for the forming of pods.
	Unselected []*Service
	// OneOff is a skipped service for which the caller runs a command after the rollout, or nil: see Plan.OneOff.
	// Services must then have only those of its dependencies that are not deployed.
	OneOff *Service
	// OneOffNeedsVM keeps that command out of the pod of its service.
	OneOffNeedsVM bool
}

// Resource is a volume, a network or a secret, as the request that creates it.
type Resource[T any] struct {
	Create T
	// External means that the resource must exist, and is never changed or deleted.
	External bool
	// PerReplica means that each VM gets its own volume.
	PerReplica bool
}

// Service is a number of VMs with one spec.
type Service struct {
	Name string
	// Position is the file and the line, for errors.
	Position            string
	Spec                *blixardv1.VMSpec
	Labels, Annotations map[string]string
	// Replicas is nil for one VM without a number in its name.
	Replicas  *uint32
	DependsOn []Dependency
	Update    UpdateConfig
	TakeOver  *blixardv1.TakeOver
	// BuildInputs and WithoutPreStart are as in FlakeVM.
	BuildInputs     []string
	WithoutPreStart bool
	// NeedsHugePages and Taps are also as in FlakeVM. Hosts is empty unless [Service.NeedsHosts].
	NeedsHugePages bool
	Taps           []*blixardv1.GuestTap
	Hosts          []*blixardv1.MicrovmHost
	// Recreate defines when the VMs of a container image get a new writable layer, besides with another image.
	Recreate RecreatePolicy
	// Growth is nil unless the service is from a compose file.
	Growth *Growth

	Links Links
	// Directories are the local ones that the service mounts and any service writes, whether or not Spec has them yet.
	Directories []string
	// InheritsShare means that Spec has a live share only because a deployed VM has it.
	InheritsShare bool
	// NeedsOwnKernel has the positions of the keys that a container of a pod can't have.
	NeedsOwnKernel []string
}

func (s *Service) replicaCount() int {
	if s.Replicas == nil {
		return 1
	}
	return int(*s.Replicas)
}

// Links name other services of the project, and put a service into their pod. Each may be empty.
type Links struct {
	// Network, PID and IPC are the owners of the namespaces that the service uses.
	Network, PID, IPC string
	// Volumes has the services whose mounts it also gets, as NAME or NAME:ro.
	Volumes []string
	// Pod is a service with which it shares only the VM.
	Pod string
}

func (l Links) volumeOwners() (names []string) {
	for _, entry := range l.Volumes {
		names = append(names, strings.TrimSuffix(entry, ":ro"))
	}
	return names
}

// required returns the services without whose containers the service can't run.
func (l Links) required() []string {
	return reject(append(l.volumeOwners(), l.Network, l.PID, l.IPC), func(name string) bool { return name == "" })
}

// Condition is a state of a service. The values are those of compose files.
type Condition string

// The conditions of a Dependency.
const (
	Started   Condition = "service_started"
	Healthy   Condition = "service_healthy"
	Completed Condition = "service_completed_successfully"
)

// Dependency is a service that must reach a condition before another one starts or restarts.
type Dependency struct {
	Service   string
	Condition Condition
	Optional  bool // a failure of that service does not hold back this one
	Restart   bool // an update of that service also restarts this one
}

// UpdateConfig describes how the replicas of a service are updated.
type UpdateConfig struct {
	Parallelism        uint32 // 0 means 1
	DelayMs, MonitorMs int64
	OnFailure          blixardv1.FailureAction
	// StartFirst adds a replica for the time of the update.
	StartFirst bool
}

// Cluster is what a deploy has read from the cluster.
type Cluster struct {
	VMs       []*blixardv1.VM
	Nodes     []*blixardv1.Node
	Volumes   []*blixardv1.Volume
	Networks  []*blixardv1.Network
	Secrets   []*blixardv1.Secret
	Addresses []*blixardv1.Address
	// DefaultCopyCount is the setting of that name.
	DefaultCopyCount uint32
	// Generations has those of the project's VMs, by their names.
	Generations map[string][]*blixardv1.VMGeneration
	// Images has the container images of the services and deployed pods that the cluster has, by their references.
	Images map[string]*blixardv1.Image
	// CurrentSecrets has the version with the wanted value, by the name of the secret. See [IsVersionOf].
	CurrentSecrets map[string]string
}

// Options are the choices of the user.
type Options struct {
	Owner
	// Down deletes the project, and Rollback undoes its last deploy. Both ignore Project.Services.
	Down, Rollback bool
	// Named has the services that the user has selected by their names.
	Named []string
	// Prune deletes the VMs of services that the project no longer has.
	Prune bool
	// DeleteData deletes the disks of deleted VMs, and the volumes that the project no longer has.
	DeleteData bool
	// Purge makes the volumes and disks that the plan deletes skip the trash. It deletes nothing more.
	Purge bool
	// KeepDirectories exempts the volumes that stand for local directories from DeleteData. Compose never deletes those.
	KeepDirectories bool
	// CopyCount replaces the number of copies of each service with data, unless it is 0. A VM that can't have them is refused.
	CopyCount uint32
	// RejectedCopies has the NixOS services that get no copies by default, each with the reason as a clause.
	RejectedCopies map[string]string
	// DefaultMemory replaces Growth.DefaultMemory of each service, unless it is zero.
	DefaultMemory MemoryRange
	// ReuseOriginals are the imported paths that VMs may use again: see CreateVMRequest.
	ReuseOriginals []string
	// StartEnded also starts the VMs that were stopped or have ended.
	StartEnded bool
	// AllowFailedPrograms only reports a program that ends or is unhealthy, unless its service was up before or another one needs it.
	AllowFailedPrograms bool
	// NoDependencies starts services without the skipped ones that they depend on.
	NoDependencies bool
	// Reboot restarts the changed NixOS VMs that could switch.
	Reboot bool
	// RenewUnnamed replaces the unnamed volumes of services with RecreateAlways by empty ones.
	RenewUnnamed bool
	// Backup plans the backups that precede the rollout. Saved has their ids by the names of the VMs, once they exist.
	Backup bool
	Saved  map[string]string

	NoBootCheck, AllowFailedUnits bool
	// BootTimeoutMs limits the time from the start of a hypervisor until its guest has booted.
	BootTimeoutMs int64
}

// Error is the refusal of a plan, or the failure of a rollout.
type Error struct {
	What, Why, Next string
	// Cause is the error of a request. The fields What and Why are empty then.
	Cause error
	// Obstacle is set if the state of the project, rather than a mistake in its files, prevents a plan.
	Obstacle Obstacle
	// IsViolation is set if a rollout has stopped before a step that would violate an invariant, which is a bug.
	IsViolation bool
}

// Obstacle is a state of a project in which no plan is possible. The zero value stands for any other error.
type Obstacle string

// The obstacles to a plan.
const (
	VMIsDeleting      Obstacle = "VMIsDeleting"
	VolumeIsDeleting  Obstacle = "VolumeIsDeleting"
	DependencyIsDown  Obstacle = "DependencyIsDown"  // a service depends on one that is stopped or paused
	NothingToRollBack Obstacle = "NothingToRollBack" // the project has no VMs
	GenerationIsGone  Obstacle = "GenerationIsGone"  // the earlier spec has left the history of a VM
	PodHasChanged     Obstacle = "PodHasChanged"     // the last deploy has moved a service into or out of a pod
)

func (e *Error) Error() string {
	if e.Cause != nil {
		return e.Cause.Error()
	}
	return e.What
}

func refuse(next, format string, args ...any) error {
	return refuseFor("", next, format, args...)
}

func refuseFor(obstacle Obstacle, next, format string, args ...any) error {
	return &Error{Obstacle: obstacle, What: fmt.Sprintf(format, args...), Next: next + "; nothing was changed"}
}

// Lock returns the lock under which a deploy must read the cluster and send all changes.
func Lock(project string) string {
	return fmt.Sprintf("%s%.*s", vmspec.ProjectLockPrefix, maxLockedName, project)
}

// maxLockedName is how much of the name of a project its lock has.
const maxLockedName = 57
