package specfile

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/nixflake"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

const (
	kindKey      = "kind"
	vmKind       = "vm"
	deployAdvice = "name the file NAME.blixard.yaml, and use 'blixard deploy'"
)

type namedMessage interface {
	proto.Message
	GetName() string
}

// kinds has an empty document of each kind.
var kinds = map[string]namedMessage{
	vmKind:    &blixardv1.VMDocument{Spec: &blixardv1.VMSpec{}},
	"volume":  &blixardv1.VolumeDocument{Spec: &blixardv1.VolumeSpec{}},
	"network": &blixardv1.NetworkDocument{Spec: &blixardv1.NetworkSpec{}},
	"secret":  &blixardv1.SecretDocument{},
	"project": &blixardv1.ProjectDocument{},
}

// takeKind removes the kind from a document, and returns it. A document without a kind is a VM.
func takeKind(doc *yaml.Node) *yaml.Node {
	if doc.Kind == yaml.MappingNode {
		for i := 0; i < len(doc.Content); i += 2 { // keys and values alternate
			if doc.Content[i].Value == kindKey {
				kind := doc.Content[i+1]
				doc.Content = slices.Delete(doc.Content, i, i+2)
				return kind
			}
		}
	}
	return &yaml.Node{Value: vmKind}
}

// ReadProject returns the project of some spec files, whose paths are absolute. The project has a name only if a
// document names it. The error is [Errors].
func ReadProject(m Machine, files ...string) (*Project, error) {
	r := projectReader{Project: &Project{Dir: filepath.Dir(files[0])}, machine: m, defined: map[definition]Position{}}
	for _, path := range files {
		r.readFile(path)
	}
	if len(r.errors) == 0 && len(r.defined) == 0 {
		r.errors.Add(Position{File: r.Relative(files[0])}, invalid("the file defines nothing", "begin a VM with a line such as name: web"))
	}

	r.Sort()
	if len(r.errors) == 0 {
		r.checkDependencies()
	}
	return r.Project, r.errors.Err()
}

// Relative returns a path as it is shown: without the directory of the project.
func (f *Project) Relative(path string) string {
	if path == f.Dir {
		return "."
	}
	return strings.TrimPrefix(path, f.Dir+"/")
}

// Sort sorts the lists of a project by name.
func (f *Project) Sort() {
	slices.SortFunc(f.Services, func(a, b *Service) int { return cmp.Compare(a.Name, b.Name) })
	slices.SortFunc(f.Volumes, func(a, b *Volume) int { return cmp.Compare(a.Name, b.Name) })
	slices.SortFunc(f.Networks, func(a, b *Network) int { return cmp.Compare(a.Name, b.Name) })
	slices.SortFunc(f.Secrets, func(a, b *Secret) int { return cmp.Compare(a.Name, b.Name) })
}

// definition identifies the document of a resource.
type definition struct{ kind, name string }

type projectReader struct {
	*Project
	machine Machine
	defined map[definition]Position
	errors  Errors
}

func (f *projectReader) readFile(path string) {
	file := f.Relative(path)
	content, err := f.machine.ReadFile(path)
	f.errors.Add(Position{File: file}, err)
	const isMain = true
	f.AddSource(path, content, isMain)

	docs, err := parseDocuments(file, content)
	f.errors.Add(Position{}, err)

	for _, doc := range docs {
		if hasOnlyExtensions(doc) {
			continue
		}
		at := Position{File: file, Line: doc.Line}
		err := f.readDocument(doc, at, filepath.Dir(path))
		f.errors.Add(at, err)
	}
}

// readDocument adds a document to the project. Its relative paths begin in dir.
func (f *projectReader) readDocument(doc *yaml.Node, at Position, dir string) error {
	kindNode := takeKind(doc)
	kind := strings.ToLower(kindNode.Value)
	if kinds[kind] == nil {
		return &Error{
			Position: Position{File: at.File, Line: kindNode.Line, Field: kindKey},
			Message:  fmt.Sprintf("%.40q is not a kind", kindNode.Value),
			Advice:   "use " + alternatives(slices.Sorted(maps.Keys(kinds))),
		}
	}

	message := proto.CloneOf(kinds[kind])
	r := newReader(at.File, message.ProtoReflect().Descriptor())
	if err := r.readMapping(doc, message.ProtoReflect(), ""); err != nil {
		return err
	}
	if err := f.define(definition{kind, message.GetName()}, at); err != nil {
		return err
	}

	resource := resourceOf(message, at)
	const externalFields = 2 // name and external
	fieldCount := len(r.lines)
	if resource.External && fieldCount > externalFields {
		return invalid("a deploy does not change an external "+kind, "remove all fields except kind, name and external")
	}

	switch message := message.(type) {
	case *blixardv1.ProjectDocument:
		if f.Name != "" && f.Name != message.Name {
			return invalid("another document names the project "+f.Name, "choose the files of one project with -f")
		}
		f.Name = message.Name
	case *blixardv1.VolumeDocument:
		f.Volumes = append(f.Volumes, &Volume{Resource: resource, Spec: message.Spec, PerReplica: message.PerReplica})
	case *blixardv1.NetworkDocument:
		f.Networks = append(f.Networks, NetworkOf(message, at))
	case *blixardv1.SecretDocument:
		value, err := f.readSecret(message, dir)
		f.Secrets = append(f.Secrets, &Secret{Resource: resource, Value: value})
		return err
	case *blixardv1.VMDocument:
		r.lines[wholeVM] = at.Line
		f.addService(message, r, dir)
	}
	return nil
}

// define records the position of a document, and rejects one without a name or with that of another. Several files may
// name the project.
func (f *projectReader) define(d definition, at Position) error {
	if d.name == "" {
		return invalid("the document has no name", "add a line such as name: web")
	}
	if other, ok := f.defined[d]; ok && d.kind != "project" {
		return invalid(fmt.Sprintf("%s defines %.80q, too", other, d.name), "remove or rename one of them")
	}
	f.defined[d] = at
	return nil
}

// resourceDocument is the document of a volume, a network or a secret.
type resourceDocument interface {
	GetExternal() bool
	GetLabels() map[string]string
}

func resourceOf(message namedMessage, at Position) Resource {
	resource := Resource{Name: message.GetName(), Position: at}
	if doc, ok := message.(resourceDocument); ok {
		resource.Labels = doc.GetLabels()
		resource.External = doc.GetExternal()
	}
	return resource
}

// NetworkOf returns the network that a spec file or a flake declares.
func NetworkOf(doc *blixardv1.NetworkDocument, at Position) *Network {
	return &Network{Resource: resourceOf(doc, at), Spec: doc.Spec}
}

func (f *projectReader) readSecret(d *blixardv1.SecretDocument, dir string) ([]byte, error) {
	if d.GetFile() != "" {
		return f.machine.ReadFile(JoinPath(dir, d.GetFile()))
	}

	value := f.machine.Environ()[d.GetEnvironment()]
	switch {
	case value != "" || d.GetExternal():
		return []byte(value), nil
	case d.GetEnvironment() != "":
		return nil, invalid(fmt.Sprintf("the variable %.80s is not set", d.GetEnvironment()), "export it with the value of the secret")
	}
	return nil, invalid("the secret has no value", "add file: PATH, environment: VARIABLE or external: true")
}

// JoinPath returns a path that is absolute, or else relative to a directory.
func JoinPath(dir, path string) string {
	if filepath.IsAbs(path) {
		return filepath.Clean(path)
	}
	return filepath.Join(dir, path)
}

// conditions has the Condition for each number of the enum in VMDocument.depends_on. The default is Started.
var conditions = []Condition{Started, Started, Healthy, Completed}

func (f *projectReader) addService(doc *blixardv1.VMDocument, r *reader, dir string) {
	update := doc.UpdateConfig
	service := &Service{
		VM: VM{
			Name:       doc.Name,
			Labels:     doc.Labels,
			Spec:       doc.Spec,
			References: r.references,
			file:       r.file,
			lines:      r.lines,
		},
		Position: Position{File: r.file, Line: r.lines[wholeVM]},
		Replicas: doc.Replicas,
		Update: UpdateConfig{
			Parallelism: update.GetParallelism(),
			Delay:       update.GetDelay().AsDuration(),
			Monitor:     update.GetMonitor().AsDuration(),
			OnFailure:   update.GetFailureAction(),
		},
	}
	for _, name := range slices.Sorted(maps.Keys(doc.DependsOn)) {
		service.DependsOn = append(service.DependsOn, Dependency{Service: name, Condition: conditions[doc.DependsOn[name]]})
	}

	for i := range service.References {
		f.resolveReference(&service.References[i], dir)
	}
	f.resolveFlake(service, dir)
	f.resolveShares(service, "shares", doc.Spec.Shares, dir)
	for i, container := range doc.Spec.GetPod().GetContainers() {
		f.resolveShares(service, fmt.Sprintf("pod.containers[%d].shares", i), container.Shares, dir)
	}
	f.Services = append(f.Services, service)
}

// resolveReference makes the path of a reference absolute. A plain name without such a file refers to the cluster.
func (f *projectReader) resolveReference(ref *Reference, dir string) {
	path := JoinPath(dir, ref.Text)
	_, err := f.machine.Stat(path)
	if errors.Is(err, fs.ErrNotExist) && !strings.Contains(ref.Text, "/") {
		ref.InCluster = true
		return
	}
	ref.Text, err = f.machine.Resolve(path)
	f.errors.Add(ref.Position, err)
}

// resolveFlake makes the reference of a local flake absolute.
func (f *projectReader) resolveFlake(service *Service, dir string) {
	flake := service.Spec.GetFlake()
	ref, isLocal := nixflake.ParseLocalRef(flake.GetRef())
	if !isLocal || flake.GetRef() == "" {
		return
	}

	var err error
	ref.Path, err = f.machine.Resolve(JoinPath(dir, ref.Path))
	if !f.errors.Add(service.positionOf("flake.ref"), err) {
		flake.Ref = ref.String()
	}
}

// resolveShares makes the sources of the user's shares absolute. Other shares are paths of a host, which that host must allow.
func (f *projectReader) resolveShares(service *Service, field string, shares []*blixardv1.Share, dir string) {
	for i, share := range shares {
		if share.User == "" {
			continue
		}
		source, err := f.machine.Resolve(JoinPath(dir, share.Source))
		share.Source = source
		f.errors.Add(service.positionOf(fmt.Sprintf("%s[%d]", field, i)), err)
	}
}

func (vm *VM) positionOf(field string) Position {
	return Position{File: vm.file, Line: vm.lines[field], Field: field}
}

// checkDependencies rejects those on unknown VMs, and cycles.
func (f *projectReader) checkDependencies() {
	done := map[*Service]bool{}
	for _, service := range f.Services {
		f.visitDependencies(service, done)
	}
}

// visitDependencies searches depth first. done has false for the services whose visit is under way.
func (f *projectReader) visitDependencies(service *Service, done map[*Service]bool) {
	done[service] = false
	at := service.positionOf("depends_on")
	for _, dependency := range service.DependsOn {
		i := slices.IndexFunc(f.Services, func(other *Service) bool { return other.Name == dependency.Service })
		if i < 0 {
			f.errors.Add(at, invalid(fmt.Sprintf("the project has no VM %.80q", dependency.Service), "correct the name"))
			continue
		}

		other := f.Services[i]
		isDone, seen := done[other]
		if !seen {
			f.visitDependencies(other, done)
		} else if !isDone {
			f.errors.Add(at, invalid(fmt.Sprintf("%s and %s depend on each other", service.Name, other.Name), "remove one dependency"))
		}
	}
	done[service] = true
}
