package specfile

import (
	"io/fs"
	"slices"
	"strings"
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Project describes all that one deploy creates, independently of its source. Each list is sorted by name.
// Volumes, networks and secrets have their names in the cluster, which the specs of the services use.
type Project struct {
	Name     string
	Dir      string // of the first file
	Services []*Service
	Volumes  []*Volume
	Networks []*Network
	Secrets  []*Secret
	// Inactive names the services whose profiles are not selected. A deploy leaves their VMs unchanged.
	Inactive []string
	// Unselected has the services that a deploy skips. An inactive one has only the fields that concern its pod.
	Unselected []*Service
	// Paths are the local files and directories that a deploy reads. They are absolute, and have no links.
	Paths []string
	// SecretPaths are those of Paths that have the value of a secret of a compose file.
	SecretPaths []string
	// Sources are the files that define the project, with its files of variables and labels, for its backups.
	Sources []*blixardv1.ProjectFile
	// Notes are sentences for the plan, such as keys that have no effect in a VM.
	Notes []string
	// Warnings are sentences for the plan that require a confirmation.
	Warnings []string
}

// AddSource adds a file with an absolute path to Sources, unless it is there. isMain is for a file that the user has chosen.
func (f *Project) AddSource(path string, content []byte, isMain bool) {
	name := strings.ToValidUTF8(f.Relative(path), "?")
	if !slices.ContainsFunc(f.Sources, func(file *blixardv1.ProjectFile) bool { return file.Path == name }) {
		f.Sources = append(f.Sources, &blixardv1.ProjectFile{Path: name, Content: content, Main: isMain})
	}
}

// Service returns the service with a name, or nil. The project may be nil.
func (f *Project) Service(name string) *Service {
	if f == nil {
		return nil
	}
	for _, service := range f.Services {
		if service.Name == name {
			return service
		}
	}
	return nil
}

// Select moves the services to Unselected whose names don't match.
func (f *Project) Select(matches func(name string) bool) {
	all := f.Services
	f.Services = nil
	for _, service := range all {
		if matches(service.Name) {
			f.Services = append(f.Services, service)
		} else {
			f.Unselected = append(f.Unselected, service)
		}
	}
}

// Service is a number of VMs with the same spec. The name is unique only in its project.
type Service struct {
	VM
	Annotations map[string]string
	Position    Position
	// Replicas is nil if the source has no number. The service then has one VM.
	Replicas  *uint32
	DependsOn []Dependency
	Update    UpdateConfig
	// Pull is the policy for the image of Spec. PULL_POLICY_ALWAYS follows a moved tag at each deploy.
	Pull blixardv1.PullPolicy
	// Build produces the image of Spec, or is nil.
	Build *Build
	// CommandIsEntrypoint means that the file has an empty entry point. A spec has the command in its place.
	CommandIsEntrypoint bool
	// BuildError is why a service with image and build can only be pulled, or nil.
	BuildError error
	// Mounts are not yet part of Spec, because their form depends on the cluster.
	Mounts []LocalMount
	Links  Links
	// Directories are those of Mounts that any service writes, once the project is resolved.
	Directories []string
	// InheritsShare means that Spec has a live share only because a deployed VM has it.
	InheritsShare bool
	// NeedsOwnKernel has the positions of the keys that a container of a pod can't have.
	NeedsOwnKernel []string
	// These fields of a compose service are not yet part of Spec, because its default size depends on the cluster.
	HasMemoryLimit, HasCPULimit bool
	DefaultMemory               MemoryRange
}

// Links name the services in whose pod a service runs, as in rollout.Links.
type Links struct {
	Network, PID, IPC string
	Volumes           []string
	Pod               string
}

// IsFromCompose reports whether a compose file describes the service.
func (s *Service) IsFromCompose() bool { return s.KeyOf != nil }

// Condition is the state that a service must reach before those that depend on it start.
type Condition string

// The conditions have the names of compose files.
const (
	Started   Condition = "service_started"
	Healthy   Condition = "service_healthy"
	Completed Condition = "service_completed_successfully"
)

// Dependency is another service of the project that is deployed first.
type Dependency struct {
	Service   string
	Condition Condition
	Optional  bool // the deploy continues if the condition is not reached
	Restart   bool // an update of that service also restarts this one
}

// UpdateConfig describes how the replicas of a service are updated. The zero value has the defaults.
type UpdateConfig struct {
	Parallelism uint32        // replicas that are updated at once; 0 means 1
	Delay       time.Duration // between two such groups
	Monitor     time.Duration // how long an updated replica must stay healthy
	StartFirst  bool          // a temporary, additional replica serves during the update
	OnFailure   blixardv1.FailureAction
}

// Build describes how a program on the user's machine builds an image. Local paths are absolute.
type Build struct {
	Context    string
	Dockerfile string // a path; empty with Inline
	Inline     string // the text of a Dockerfile
	// Contexts has additional contexts by name: directories, or docker-image://NAME.
	Contexts map[string]string
	// Secrets has the values that RUN can mount, by their ids.
	Secrets map[string][]byte
	// Flags are understood by Docker, Podman and Buildah, such as --target=app.
	Flags []string
	// Always means that each deploy runs the builder, even if no input has changed.
	Always bool
	// Image is the name that the file gives the result. With Pullable, a registry may have that image.
	Image    string
	Pullable bool
	// Bases are the builds of the project whose images the Dockerfile names.
	Bases []*Build
}

// LocalMount is a file or a directory of the user's machine that a VM mounts.
type LocalMount struct {
	Position       Position
	Source, Target string // absolute; Source has no links, and a missing one becomes a directory
	ReadOnly       bool
	// Live requires a share, which ties the VM to this machine.
	Live bool
	// Writer names another service that writes files of this read-only mount, or is empty.
	Writer string
	// Shared is the path with Source in it that the service shares with others, or nil.
	Shared *SharedPath
	// IsSystemFile means that the user has not allowed the path, so it may only be copied.
	IsSystemFile bool
	// File replaces Source, or is nil.
	File *File
}

// Root returns the path that becomes one share or volume for the mount.
func (m LocalMount) Root() string {
	if m.Shared != nil {
		return m.Shared.Root
	}
	return m.Source
}

// SharedPath is a local path that one service writes, and of which another one mounts at least a part.
type SharedPath struct {
	Root     string
	Services []*Service
}

// File is a read-only file whose content is in memory.
type File struct {
	Content        []byte
	UID, GID, Mode uint32
	// Origin is the relative path of the file of a config. It is empty for an inline config.
	Origin string
}

// Machine is the user's machine, as far as the files of a project may use it. Relative paths begin in Project.Dir.
// An [*Error] of a method has no position yet.
type Machine interface {
	// Resolve returns a path without links, or an error if the project must not read it. The path need not exist.
	Resolve(path string) (string, error)
	// Stat resolves a path, and describes its file.
	Stat(path string) (fs.FileInfo, error)
	// ReadFile resolves a path, and returns the content of a regular file.
	ReadFile(path string) ([]byte, error)
	// SystemFile returns a public path such as /etc/localtime without links, or "" if the machine lacks it. A regular file
	// is returned too, so that its time is not part of a spec.
	SystemFile(path string) (string, *File)
	// Environ returns a copy of the environment.
	Environ() map[string]string
}

// Pasted is a Machine that has one file, named [PastedFile], and no environment.
type Pasted []byte

// PastedFile is the path of the text of [Pasted].
const PastedFile = "/pasted/" + pastedName

const pastedName = "pasted text"

func (Pasted) Resolve(string) (string, error) {
	return "", invalid("pasted text can't use local files", "run 'blixard deploy' in the directory of the project")
}

func (Pasted) Stat(string) (fs.FileInfo, error)  { return nil, fs.ErrNotExist }
func (Pasted) SystemFile(string) (string, *File) { return "", nil }
func (Pasted) Environ() map[string]string        { return map[string]string{} }

func (p Pasted) ReadFile(path string) ([]byte, error) {
	if path != PastedFile {
		_, err := p.Resolve(path)
		return nil, err
	}
	return p, nil
}

// Resource has the fields that volumes, networks and secrets share.
type Resource struct {
	Name                string
	Labels, Annotations map[string]string
	Position            Position
	// External means that the resource must exist, and that no deploy changes or deletes it.
	External bool
}

// Volume is a volume of a project.
type Volume struct {
	Resource
	Spec *blixardv1.VolumeSpec // a field that is 0 has its default, or keeps its value
	// PerReplica means that each VM that mounts the volume gets one of its own instead.
	PerReplica bool
}

// Network is a network of a project.
type Network struct {
	Resource
	Spec *blixardv1.NetworkSpec
}

// Secret is a secret of a project.
type Secret struct {
	Resource
	Value []byte
}
