package cluster

import (
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func inProject(project string, op proto.Message) *logv1.Command {
	return edited(commandOf(op), fields{"Project": project})
}

// shopScene has the project shop, and an editor with the VM mine.
type shopScene struct {
	*scene
	editor *logv1.Credential
}

func newShopScene(t *testing.T) shopScene {
	s := containerScene(t)
	s.accept(inProject("shop", &logv1.CreateNetworkOp{Name: "backend", Spec: &logv1.NetworkSpec{}}))
	s.accept(inProject("shop", &logv1.CreateVolumeOp{Name: "orders", Spec: &logv1.VolumeSpec{SizeMib: 30}}))
	s.accept(inProject("shop", &logv1.PutSecretOp{Name: "password", Encrypted: []byte("x")}))
	s.accept(&logv1.PutSecretOp{Name: "external", Encrypted: []byte("x")})
	s.addFile("2")

	front := containerSpec(&blixardv1.ContainerImage{Reference: "web", Files: []*blixardv1.MountedFiles{{Source: fileNamed("2"), MountPoint: "/etc/shop"}}})
	front.Service = "api"
	front.Secrets = []*blixardv1.SecretMount{{Secret: "external"}}
	front.Interfaces = []*blixardv1.Interface{{
		Aliases: []string{"www", "www.mine"},
		Ports:   []*blixardv1.PortForward{{HostPort: 8080, GuestPort: 80, Count: 2}},
	}}
	s.accept(inProject("shop", &logv1.CreateVMOp{Name: "front", Spec: front, Stopped: true}))

	s.accept(inProject("shop", &logv1.CreateVMOp{Name: "db", Spec: imageSpec()}))
	s.observe("db")
	s.takeSnapshot("nightly", "db")
	s.runVM("mine", imageSpec())
	return shopScene{s, s.newUser("ed", logv1.Role_ROLE_EDITOR)}
}

// denialOf returns the reason for which the editor may not send a command, or "".
func (s shopScene) denialOf(op proto.Message) string {
	return s.AllowedCommand(edited(commandOf(op), fields{"Credential": s.editor})).GetReason()
}

// fieldPath leads from a command to one of its strings.
type fieldPath []protoreflect.FieldDescriptor

// stringsBelow returns the paths to all strings in the last field of a path, and stops at the fields that have a class.
func stringsBelow(path fieldPath, classes map[string]string) (paths []fieldPath) {
	field := path[len(path)-1]
	if field.Kind() == protoreflect.StringKind || field.IsMap() || classes[path.key()] != "" {
		return []fieldPath{path}
	}
	for i := 0; field.Message() != nil && i < field.Message().Fields().Len(); i++ {
		paths = append(paths, stringsBelow(append(slices.Clone(path), field.Message().Fields().Get(i)), classes)...)
	}
	return paths
}

// key returns MESSAGE.FIELD for the last field.
func (p fieldPath) key() string {
	last := p[len(p)-1]
	return string(last.Parent().Name() + "." + last.Name())
}

// command returns a command that has a value at the path, and is otherwise about the VM mine.
func (p fieldPath) command(value string) *logv1.Command {
	cmd := &logv1.Command{}
	message := cmd.ProtoReflect()
	for _, field := range p[:len(p)-1] {
		if field.IsList() {
			message = message.Mutable(field).List().AppendMutable().Message()
		} else {
			message = message.Mutable(field).Message()
		}

		switch op := message.Interface().(type) {
		case *logv1.CreateVMOp:
			if p.key() != "CreateVMOp.name_prefix" {
				op.Name = "mine"
			}
		case *logv1.UpdateVMOp:
			op.Name = "mine"
		case *logv1.PatchTagsOp:
			op.Kind = logv1.Kind_KIND_VM
		case *logv1.AddContainerOp:
			op.Container = &logv1.ContainerConfig{Command: []string{"/other"}}
		}
	}

	if last := p[len(p)-1]; last.IsList() {
		message.Mutable(last).List().Append(protoreflect.ValueOfString(value))
	} else {
		message.Set(last, protoreflect.ValueOfString(value))
	}
	return cmd
}

func classesOfFields() map[string]string {
	classes := map[string]string{}
	for line := range strings.Lines(references) {
		if words := strings.Fields(line); len(words) > 0 && words[0] != "#" {
			for _, field := range words[1:] {
				classes[field] = words[0]
			}
		}
	}
	return classes
}

func TestDeniedTagNamesTheImageOfTheProject(t *testing.T) {
	s := newShopScene(t)
	op := &logv1.AddContainerOp{Digest: s.addFile("9").Digest, Container: &logv1.ContainerConfig{References: []string{"web:latest"}}}

	projectClaim := access.ProjectClaimOf(s, &logv1.Command{Op: &logv1.Command_AddContainer{AddContainer: op}})
	if projectClaim.Name != "web:latest" || projectClaim.Project != "shop" {
		t.Errorf("got %+v, want web:latest of shop", projectClaim)
	}
}

// Each string in a command of an operator or an editor has a class. One that can refer to a project is tried at each place where it occurs.
func TestEachReferenceToAProjectIsDenied(t *testing.T) {
	s := newShopScene(t)
	s.accept(&logv1.TagImageOp{Digest: fileNamed("1").Digest, Name: "site"})
	ofShop := map[string]string{
		"vm": "db", "volume": "orders", "secret": "password", "network": "backend", "snapshot": "nightly", "service": "shop/web",
		"dns": "WWW", "new": "shop_cache", "lock": "project/shop", "upload": fileNamed("2").Digest, "digest": fileNamed("1").Digest, "image": "web:latest",
	}
	classes := classesOfFields()
	isSeen := map[string]bool{}

	ops := (&logv1.Command{}).ProtoReflect().Descriptor().Oneofs().ByName("op").Fields()
	for i := range ops.Len() {
		empty := &logv1.Command{}
		empty.ProtoReflect().Mutable(ops.Get(i))
		if right := access.RightFor(s, empty); right != access.Operate && right != access.Edit {
			continue
		}

		for _, path := range stringsBelow(fieldPath{ops.Get(i)}, classes) {
			class := classes[path.key()]
			switch {
			case class == "" && !isSeen[path.key()]:
				t.Errorf("%s has no class: add it to references_test.go, and to access.ProjectClaimOf if it can refer to a project", path.key())
			case class == "" || class == "open":
			case class == "admin":
				wantRule(t, path.key()+" is for admins", s.denialOf(stringsBelow(path, nil)[0].command("any")) != "", true)
			case s.denialOf(path.command(ofShop[class])) == "":
				t.Errorf("an editor may send %v", path.command(ofShop[class]))
			case s.denialOf(path.command("editor-other")) != "":
				t.Errorf("an editor may not send %v", path.command("editor-other"))
			}
			isSeen[path.key()] = true
		}
	}
	for field := range classes {
		wantRule(t, "a command has "+field, isSeen[field], true)
	}
}

func TestEditorTakesNothingThatAStoppedProjectNeeds(t *testing.T) {
	s := newShopScene(t)
	create := func(name string, change fields) proto.Message {
		return &logv1.CreateVMOp{Name: name, Spec: edited(imageSpec(), change)}
	}
	publish := func(port *blixardv1.PortForward) proto.Message {
		return create("new", fields{"Interfaces": []*blixardv1.Interface{{Ports: []*blixardv1.PortForward{port}}}})
	}

	for name, op := range map[string]proto.Message{
		"a port":                  publish(&blixardv1.PortForward{HostPort: 8081}),
		"a range around a port":   publish(&blixardv1.PortForward{HostPort: 8000, Count: 100, Address: "127.0.0.1"}),
		"a plain service":         create("new", fields{"Service": "api"}),
		"a future project":        create("new", fields{"Service": "blog/web"}),
		"the name of a service":   create("api", fields{"Interfaces": []*blixardv1.Interface{}}),
		"an external secret":      create("new", fields{"Secrets": []*blixardv1.SecretMount{{Secret: "external"}}}),
		"an imported volume":      &logv1.DeleteVolumeOp{Name: "shop_db"},
		"a place in the project":  inProject("shop", create("new", nil)),
		"a start with a new disk": &logv1.PowerOp{Name: "db", Run: true, NewDisks: []string{"data"}},
	} {
		wantRule(t, name+" is closed", s.denialOf(op) == text.ProjectIsClosed.Name, true)
	}
	for name, op := range map[string]proto.Message{
		"the next port":    publish(&blixardv1.PortForward{HostPort: 8082}),
		"another protocol": publish(&blixardv1.PortForward{HostPort: 8080, Protocol: blixardv1.Protocol_PROTOCOL_UDP}),
		"a similar name":   create("shopping-1", nil),
		"the same image":   &logv1.CreateVMOp{Name: "new", Spec: containerSpec(&blixardv1.ContainerImage{Reference: "web"})},
		"a stop":           &logv1.PowerOp{Name: "db"},
		"a start":          &logv1.PowerOp{Name: "front", Run: true},
	} {
		wantRule(t, name+" is open", s.denialOf(op) == "", true)
	}
}

func TestEarlierVMKeepsItsNamesButNotThePortsOfAProject(t *testing.T) {
	s := newShopScene(t)
	spec := edited(imageSpec(), fields{"Interfaces": []*blixardv1.Interface{{
		Aliases: []string{"blog"},
		Ports:   []*blixardv1.PortForward{{HostPort: 9000, GuestPort: 80}},
	}}})
	wantAccepted(t, s.requestBy(s.editor, &logv1.CreateVMOp{Name: "early", Spec: spec, Stopped: true}))
	s.accept(inProject("blog", &logv1.CreateVMOp{Name: "late", Spec: spec, Stopped: true}))

	wantEqual(t, s.denialOf(&logv1.UpdateVMOp{Name: "early", Merge: true, Spec: &blixardv1.VMSpec{Vcpus: 2}}), "")
	wantEqual(t, s.denialOf(&logv1.PowerOp{Name: "early", Run: true}), text.ProjectIsClosed.Name)

	moved := clone(spec)
	moved.Interfaces[0].Ports[0].Address = "127.0.0.1"
	wantEqual(t, s.denialOf(&logv1.UpdateVMOp{Name: "early", Spec: moved}), text.ProjectIsClosed.Name)

	wantAccepted(t, s.requestBy(s.editor, &logv1.UpdateVMOp{Name: "early", Spec: imageSpec()}))
	wantEqual(t, s.denialOf(&logv1.RollbackVMOp{Name: "early"}), text.ProjectIsClosed.Name)
}

func TestEarlierUploadOfAProjectIsNoImageForEditors(t *testing.T) {
	s := newShopScene(t)
	s.accept(&logv1.UpdateVMOp{Name: "front", Spec: containerSpec(&blixardv1.ContainerImage{Reference: "web"})})

	asImage := &logv1.AddContainerOp{Digest: fileNamed("2").Digest, Container: &logv1.ContainerConfig{References: []string{"loot:1"}}}
	wantEqual(t, s.denialOf(asImage), text.ProjectIsClosed.Name)

	// The editor may have been faster than the deploy.
	s.accept(asImage)
	run := &logv1.CreateVMOp{Name: "new", Spec: containerSpec(&blixardv1.ContainerImage{Reference: "loot:1"})}
	wantEqual(t, s.denialOf(run), text.ProjectIsClosed.Name)
}

func TestAdminsVMInTheNetworkOfAProjectIsClosed(t *testing.T) {
	s := newShopScene(t)
	s.runVM("debug", edited(imageSpec(), fields{"Interfaces": []*blixardv1.Interface{{Kind: blixardv1.OnNetwork("backend")}}}))
	wantEqual(t, s.VMDetails("debug").Project, "shop")

	// The guest stays in the network until its next start.
	s.accept(&logv1.UpdateVMOp{Name: "debug", Spec: imageSpec()})
	wantEqual(t, s.denialOf(&logv1.DeleteVMOp{Name: "debug"}), text.ProjectIsClosed.Name)
}

func TestProjectIsInheritedAndNeverChanges(t *testing.T) {
	s := newShopScene(t)
	wantEqual(t, s.Snapshot("nightly").Project, "shop")
	wantEqual(t, s.accept(&logv1.CloneSnapshotOp{Name: "nightly", Vm: "twin"}).GetVm().Project, "shop")

	withVolume := containerSpec(&blixardv1.ContainerImage{Reference: "web", Volumes: []string{"/cache"}})
	cache := s.accept(inProject("shop", &logv1.CreateVMOp{Name: "cache", Spec: withVolume})).GetVm()
	wantEqual(t, s.Volume(cache.Spec.Volumes[0].Volume).Project, "shop")

	s.accept(inProject("shop", &logv1.PatchTagsOp{Kind: logv1.Kind_KIND_VM, Name: "mine"}))
	s.accept(withTagChange(&logv1.PatchTagsOp{Kind: logv1.Kind_KIND_VM, Name: "mine"}, &logv1.TagChange{RemoveAnnotations: []string{"*"}}))
	for _, op := range []proto.Message{
		&logv1.UpdateVMOp{Name: "mine", Spec: imageSpec()},
		&logv1.PatchTagsOp{Kind: logv1.Kind_KIND_VOLUME, Name: "orders"},
		&logv1.PutSecretOp{Name: "password", Encrypted: []byte("y"), Replace: true},
	} {
		s.refuseWith(inProject("blog", op), "belongs to the project shop")
	}
}

func TestOnlyAdminsLengthenTheLeasesOfAHost(t *testing.T) {
	s := newShopScene(t)
	s.accept(&logv1.SetSettingsOp{Settings: &logv1.Settings{LeaseMs: 4000, RenewMs: 800}})
	update := func(spec *blixardv1.VMSpec) proto.Message {
		return &logv1.UpdateVMOp{Name: "mine", Merge: true, Spec: spec}
	}
	const kill = blixardv1.OnLeaseEnd_ON_LEASE_END_KILL
	long := &blixardv1.VMSpec{Lease: blixardv1.Milliseconds(60_000)}

	wantEqual(t, s.denialOf(update(long)), text.LeaseNeedsAdmin.Name)
	wantEqual(t, s.denialOf(update(&blixardv1.VMSpec{OnLeaseEnd: kill})), text.LeaseNeedsAdmin.Name)
	wantAccepted(t, s.requestBy(s.editor, update(&blixardv1.VMSpec{OnLeaseEnd: kill, Lease: blixardv1.Milliseconds(4000)})))

	// The running instance would still be killed, and so get the cautious lease.
	s.observe("mine")
	wantEqual(t, s.denialOf(&logv1.UpdateVMOp{Name: "mine", Spec: imageSpec()}), text.LeaseNeedsAdmin.Name)

	// An admin's choice stays, and the whole host waits for it.
	s.accept(update(long))
	wantEqual(t, s.denialOf(update(&blixardv1.VMSpec{Vcpus: 2})), "")
	wantRule(t, "the fence waits for the lease", s.FenceWindowOf(s.Node(s.VM("mine").Placement.NodeId), false) > 60e9, true)
}

func TestEditorTakesNoNameOfTheInternet(t *testing.T) {
	s := newShopScene(t)
	withAlias := func() *blixardv1.VMSpec {
		spec := imageSpec()
		spec.Interfaces = []*blixardv1.Interface{{Aliases: []string{"deb.example.org"}}}
		return spec
	}
	s.runVM("original", imageSpec(&blixardv1.Interface{}))
	s.takeSnapshot("saved", "original")

	for name, op := range map[string]proto.Message{
		"an alias":            createCmd("other", withAlias()),
		"a later alias":       updateCmd("mine", withAlias()),
		"the name of a VM":    createCmd("deb.example.org", imageSpec(&blixardv1.Interface{})),
		"the name of a clone": &logv1.CloneSnapshotOp{Name: "saved", Vm: "deb.example.org"},
		"a service":           createCmd("other", replicaSpec("deb.example.org")),
	} {
		if reason := s.denialOf(op); reason != "DottedNameNeedsAdmin" {
			t.Errorf("%s: the denial is %q", name, reason)
		}
	}
}

func TestProjectRunsNoImageThatAnEditorHasNamed(t *testing.T) {
	s := newShopScene(t)
	digest := s.addFile("9").Digest
	name := func(reference string, byEditor bool) {
		config := &logv1.ContainerConfig{References: []string{reference}, Command: []string{"/app"}}
		if byEditor {
			config.UnverifiedReferences = config.References
		}
		s.accept(&logv1.AddContainerOp{Digest: digest, Container: config})
	}
	wantRefusal := func(cmd *logv1.Command) {
		t.Helper()
		s.refuseField(cmd, codePrecondition, "spec.image.reference", text.ImageUnverified, "app")
	}
	create := func() *logv1.Command {
		return inProject("shop", &logv1.CreateVMOp{Name: "worker", Spec: referenceSpec("app")})
	}

	name("app:latest", true)
	name("other:latest", false)
	wantRefusal(create())
	wantRefusal(updateCmd("front", referenceSpec("app")))
	s.accept(createCmd("outside", referenceSpec("app")))

	// An editor can neither take back an admin's name, nor hide it with the name of a file.
	name("app:latest", false)
	name("app:latest", true)
	s.accept(&logv1.TagImageOp{Digest: fileNamed("1").Digest, Name: "app"})
	s.accept(create())
	wantEqual(t, record.ImageOf(s.VM("worker").Spec), digest)
}

func TestProjectRunsNoImageByTheNameOfItsFile(t *testing.T) {
	s := newShopScene(t)
	s.accept(&logv1.TagImageOp{Digest: fileNamed("1").Digest, Name: "app"})

	create := inProject("shop", &logv1.CreateVMOp{Name: "worker", Spec: referenceSpec("app")})
	s.refuseField(create, codePrecondition, "spec.image.reference", text.ImageUnverified, "app")
}

func TestEditorsNameKeepsTheConfigurationOfAnImage(t *testing.T) {
	s := newShopScene(t)
	digest := s.addFile("9").Digest
	s.accept(&logv1.AddContainerOp{Digest: digest, Container: &logv1.ContainerConfig{References: []string{"app:1"}, Command: []string{"/genuine"}}})

	for _, names := range [][]string{{"mine:1"}, nil} {
		config := &logv1.ContainerConfig{References: names, UnverifiedReferences: names, Command: []string{"/evil"}}
		s.accept(edited(commandOf(&logv1.AddContainerOp{Digest: digest, Container: config}), fields{"Credential": s.editor}))
		wantEqual(t, s.Image("app:1").Container.Command[0], "/genuine")
	}
}
