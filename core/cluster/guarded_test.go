package cluster

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// newGuardedScene adds the bridge office, and the network monitoring with an open port of the hosts.
func newGuardedScene(t *testing.T) shopScene {
	s := newShopScene(t)
	s.accept(&logv1.CreateNetworkOp{Name: "office", Spec: &logv1.NetworkSpec{Bridge: "br7"}})
	s.accept(&logv1.CreateNetworkOp{Name: "monitoring", Spec: &logv1.NetworkSpec{HostPorts: []*logv1.PortRange{{Port: 5432}}}})
	return s
}

func TestVMWhoseSpecNeedsAnAdminIsGuarded(t *testing.T) {
	for _, c := range []struct {
		name      string
		spec      *blixardv1.VMSpec
		isGuarded bool
	}{
		{"an ordinary port", publishedSpec(tcpPort(1024)), false},
		{"a privileged port", publishedSpec(tcpPort(1023)), true},
		{"a domain", siteSpec("", "example.org"), true},
		{"an alias with a dot", imageSpec(&blixardv1.Interface{Aliases: []string{"deb.example.org"}}), true},
		{"a bridge", imageSpec(networkInterface("office")), true},
		{"ports of the hosts", imageSpec(networkInterface("monitoring")), true},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newGuardedScene(t)
			s.runVM("site", imageSpec())
			s.takeSnapshot("earlier", "site")
			s.accept(updateCmd("site", edited(imageSpec(), fields{"Vcpus": 2})))

			vm := copyVM(s.VM("site"))
			vm.Spec = c.spec
			s.lastTx().putRecord(vmKey("site"), vm)

			for _, op := range []proto.Message{
				updateCmd("site", c.spec),
				rollbackCmd("site", 0),
				&logv1.DeleteVMOp{Name: "site"},
				&logv1.CreateSnapshotOp{Name: "later", Vm: "site"},
				&logv1.CloneSnapshotOp{Name: "earlier", Vm: "clone"},
			} {
				if denial := s.denialOf(op); (denial != "") != c.isGuarded {
					t.Errorf("%T: the denial is %q", op, denial)
				}
			}
			wantEqual(t, s.denialOf(&logv1.PowerOp{Name: "site"}), "")
		})
	}
}

func TestEditorJoinsNoNetworkThatReachesTheHosts(t *testing.T) {
	s := newGuardedScene(t)
	for _, network := range []string{"office", "monitoring"} {
		spec := imageSpec(networkInterface(network))
		wantEqual(t, s.denialOf(createCmd("other", spec)), "NetworkNeedsAdmin")
		wantEqual(t, s.denialOf(updateCmd("mine", spec)), "NetworkNeedsAdmin")
	}

	open := clone(s.Network("default"))
	open.Spec.HostPorts = []*logv1.PortRange{{Port: 5432}}
	s.lastTx().putRecord(networkKey("default"), open)
	wantEqual(t, s.denialOf(createCmd("other", imageSpec(networkInterface("default")))), "")
}

func TestGuardedVMRunsNoImageThatAnEditorHasNamed(t *testing.T) {
	s := newShopScene(t)
	names := []string{"app:latest"}
	config := &logv1.ContainerConfig{References: names, UnverifiedReferences: names, Command: []string{"/app"}}
	s.accept(&logv1.AddContainerOp{Digest: s.addFile("9").Digest, Container: config})

	spec := referenceSpec("app")
	spec.Interfaces = publishedSpec(tcpPort(443)).Interfaces
	s.refuseField(createCmd("site", spec), codePrecondition, "spec.image.reference", text.ImageUnverified, "app")
	wantEqual(t, s.requestBy(s.editor, createCmd("site", spec)).Error.GetReason(), text.PortIsPrivileged.Name)
}

func TestEditorGivesNoFileTheNameOfAnAdmins(t *testing.T) {
	s := newShopScene(t)
	digest := s.addFile("9").Digest

	wantEqual(t, s.denialOf(&logv1.TagImageOp{Digest: digest, Name: "vmlinuz"}), "FileNameNeedsAdmin")
	wantEqual(t, s.denialOf(&logv1.TagImageOp{Digest: digest, Name: "editor-vmlinuz"}), "")
}

// The first deploy of a project would put its files into the editor's secret.
func TestEditorPreparesNoSecretForTheFilesOfAProject(t *testing.T) {
	s := newShopScene(t)
	if s.denialOf(&logv1.PutSecretOp{Name: "later_deployed-files.1", Encrypted: []byte("x")}) == "" {
		t.Error("the editor may create the secret")
	}
	wantEqual(t, s.denialOf(&logv1.PutSecretOp{Name: "later_files.1", Encrypted: []byte("x")}), "")
}
