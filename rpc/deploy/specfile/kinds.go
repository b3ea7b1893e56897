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

// takeKind removes the kind from a document, and returns it.
func takeKind(doc *yaml.Node) *yaml.Node {
	for i := 0; doc.Kind == yaml.MappingNode && i < len(doc.Content); i += 2 {
		if kind := doc.Content[i+1]; doc.Content[i].Value == kindKey {
			doc.Content = slices.Delete(doc.Content, i, i+2)
			return kind
		}
	}
	return &yaml.Node{Value: vmKind}
}

// ReadProject returns the project of some spec files, whose paths are absolute. The project has a name only if a
// document names it. The error is [Errors].
func ReadProject(m Machine, files ...string) (*Project, error) {
	r := projectReader{Project: &Project{Dir: filepath.Dir(files[0])}, machine: m, defined: map[[2]string]Position{}}
	for _, path := range files {
		file := r.Relative(path)
		content, err := m.ReadFile(path)
		r.errors.Add(Position{File: file}, err)
		docs, err := parseDocuments(file, content)
		r.errors.Add(Position{}, err)
		for _, doc := range slices.DeleteFunc(docs, hasOnlyExtensions) {
			at := Position{File: file, Line: doc.Line}
			r.errors.Add(at, r.readDocument(doc, at, filepath.Dir(path)))
		}
	}
	if len(r.errors)+len(r.defined) == 0 {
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

type projectReader struct {
	*Project
	machine Machine
	defined map[[2]string]Position // by kind and name
	errors  Errors
}

func (f *projectReader) readDocument(doc *yaml.Node, at Position, dir string) (err error) {
	node := takeKind(doc)
	kind := strings.ToLower(node.Value)
	if kinds[kind] == nil {
		return &Error{Position{at.File, node.Line, kindKey}, fmt.Sprintf("%.40q is not a kind", node.Value),
			"use " + alternatives(slices.Sorted(maps.Keys(kinds)))}
	}
	m := proto.CloneOf(kinds[kind])
	r := newReader(at.File, m.ProtoReflect().Descriptor())
	if err := r.readMapping(doc, m.ProtoReflect(), ""); err != nil {
		return err
	}
	if m.GetName() == "" {
		return invalid("the document has no name", "add a line such as name: web")
	}
	if other, ok := f.defined[[2]string{kind, m.GetName()}]; ok && kind != "project" {
		return invalid(fmt.Sprintf("%s defines %.80q, too", other, m.GetName()), "remove or rename one of them")
	}
	f.defined[[2]string{kind, m.GetName()}] = at
	resource := Resource{Name: m.GetName(), Position: at}
	if d, ok := m.(interface {
		GetExternal() bool
		GetLabels() map[string]string
	}); ok {
		resource.Labels, resource.External = d.GetLabels(), d.GetExternal()
		if resource.External && len(r.lines) > 2 {
			return invalid("a deploy does not change an external "+kind, "remove all fields except kind, name and external")
		}
	}
	switch d := m.(type) {
	case *blixardv1.ProjectDocument:
		f.Name = cmp.Or(f.Name, d.Name)
		if f.Name != d.Name {
			return invalid("another document names the project "+f.Name, "choose the files of one project with -f")
		}
	case *blixardv1.VolumeDocument:
		f.Volumes = append(f.Volumes, &Volume{resource, d.Spec, d.PerReplica})
	case *blixardv1.NetworkDocument:
		f.Networks = append(f.Networks, &Network{resource, d.Spec})
	case *blixardv1.SecretDocument:
		secret := &Secret{Resource: resource}
		secret.Value, err = f.readSecret(d, dir)
		f.Secrets = append(f.Secrets, secret)
	case *blixardv1.VMDocument:
		r.lines[""] = at.Line
		f.addService(d, r, dir)
	}
	return err
}

func (f *projectReader) readSecret(d *blixardv1.SecretDocument, dir string) ([]byte, error) {
	switch value := f.machine.Environ()[d.GetEnvironment()]; {
	case d.GetFile() != "":
		return f.machine.ReadFile(JoinPath(dir, d.GetFile()))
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

func (f *projectReader) addService(d *blixardv1.VMDocument, r *reader, dir string) {
	u := d.UpdateConfig
	s := &Service{
		VM:       VM{Name: d.Name, Labels: d.Labels, Spec: d.Spec, References: r.references, file: r.file, lines: r.lines},
		Position: Position{File: r.file, Line: r.lines[""]}, Replicas: d.Replicas,
		Update: UpdateConfig{Parallelism: u.GetParallelism(), Delay: u.GetDelay().AsDuration(),
			Monitor: u.GetMonitor().AsDuration(), NoRollback: u.GetNoRollback()},
	}
	for _, name := range slices.Sorted(maps.Keys(d.DependsOn)) {
		s.DependsOn = append(s.DependsOn, Dependency{Service: name, Condition: []Condition{Started, Started, Healthy, Completed}[d.DependsOn[name]]})
	}
	for i, ref := range s.References {
		path := JoinPath(dir, ref.Text)
		if filepath.Base(path) == "flake.nix" && ref.Field.Name() == "packed" { // stands for its directory
			path = filepath.Dir(path)
		}
		_, err := f.machine.Stat(path)
		if errors.Is(err, fs.ErrNotExist) && !strings.Contains(ref.Text, "/") {
			s.References[i].InCluster = true
			continue
		}
		s.References[i].Text, err = f.machine.Resolve(path)
		f.errors.Add(ref.Position, err)
	}
	for i, share := range d.Spec.Shares {
		if field := fmt.Sprintf("shares[%d]", i); share.User != "" { // other shares are paths of a host, which that host must allow
			var err error
			share.Source, err = f.machine.Resolve(JoinPath(dir, share.Source))
			f.errors.Add(Position{r.file, r.lines[field], field}, err)
		}
	}
	f.Services = append(f.Services, s)
}

// checkDependencies rejects those on unknown VMs, and cycles.
func (f *projectReader) checkDependencies() {
	done := map[*Service]bool{} // false during the visit
	var visit func(s *Service)
	visit = func(s *Service) {
		done[s] = false
		at := Position{s.file, s.lines["depends_on"], "depends_on"}
		for _, d := range s.DependsOn {
			if i := slices.IndexFunc(f.Services, func(o *Service) bool { return o.Name == d.Service }); i < 0 {
				f.errors.Add(at, invalid(fmt.Sprintf("the project has no VM %.80q", d.Service), "correct the name"))
			} else if isDone, seen := done[f.Services[i]]; !seen {
				visit(f.Services[i])
			} else if !isDone {
				f.errors.Add(at, invalid(fmt.Sprintf("%s and %s depend on each other", s.Name, d.Service), "remove one dependency"))
			}
		}
		done[s] = true
	}
	for _, s := range f.Services {
		visit(s)
	}
}
