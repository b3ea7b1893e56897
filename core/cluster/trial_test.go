package cluster

import (
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// tried returns the trial of a cluster, with the new host spare.
func (s *scene) tried() *scene {
	s = s.restored(fields{"Trial": &logv1.TrialStart{ClusterId: "trial", CaCertificate: []byte("new"), CaPrivateKey: []byte("new")}})
	s.addHost("spare", fields{"Bridges": true, "Shares": true, "AllowPaths": []string{"/srv"}})
	return s
}

func sharingSpec() *blixardv1.VMSpec {
	return edited(imageSpec(defaultInterface()), fields{"Shares": []*blixardv1.Share{{Tag: "www", Source: "/srv/www"}}})
}

func TestTrialKeepsNothingThatLeadsToTheRealCluster(t *testing.T) {
	old := lanScene(t)
	old.addVerified("192.0.2.50")
	old.accept(enableOp("first"))
	old.accept(&logv1.SetWebhookOp{EncryptedUrl: []byte("url")})
	old.newAdminToken()

	s := old.tried()
	wantFields(t, s.Meta(), fields{"ClusterId": "trial", "Trial.OriginClusterId": "c"})
	wantProto(t, s.Meta().Recovery, &logv1.Recovery{Reviewed: true, Confirmed: true, LacksReports: true})
	wantEqual(t, string(s.Authority().PrivateKey), "new")
	wantEqual(t, len(slices.Collect(s.Nodes)), 2)
	wantEqual(t, len(s.FloatingAddresses())+len(s.Tokens()), 0)
	wantEqual(t, s.AlertWebhook(), nil)

	s.refuse(&logv1.AddFloatingAddressOp{Address: "192.0.2.50"}, codePrecondition, text.TrialRefusesAddress)
	s.refuse(&logv1.SetWebhookOp{EncryptedUrl: []byte("url")}, codePrecondition, text.TrialRefusesWebhook)
	s.refuse(networkOp("open", ""), codePrecondition, text.TrialRefusesNetwork)
	s.accept(enableOp("first"))
	wantEqual(t, backup.IsEnabled(s.State), false)

	// The backup of a trial is no way to a real cluster either.
	wantEqual(t, s.restoreBackup(s.takeBackup()).IsTrial(), true)
}

func TestTrialRemovesOldNodesAlthoughTheirRetirementWasSetAside(t *testing.T) {
	old := newScene(t, "ant", "bee")
	old.setAside(task{kind: RetirementTask})
	old.loseHost("bee")

	const restorerAndSpare = 2
	wantEqual(t, len(slices.Collect(old.tried().Nodes)), restorerAndSpare)
}

func TestTrialRunsVMsWithoutPortsSharesAndBridges(t *testing.T) {
	old := equippedScene(t)
	old.accept(&logv1.CreateNetworkOp{Name: "lan", Spec: &logv1.NetworkSpec{Bridge: "br0", Cidr: "192.168.9.0/24"}})
	old.runVM("web", imageSpec(defaultInterface(8080)))
	old.runVM("files", onHost("ant", sharingSpec()))
	old.runVM("printer", imageSpec(edited(networkInterface("lan"), fields{"Address": "192.168.9.7"})))

	s := old.tried()
	for _, name := range []string{"web", "files", "printer"} {
		assigned := s.assigned("spare", name)
		wantFields(t, assigned, fields{"Run": true, "Interfaces.0.Internal": true, "Interfaces.0.Bridge": ""})
		wantEqual(t, len(assigned.Spec.Shares)+len(assigned.Spec.Interfaces[0].Ports), 0)
	}
	wantEqual(t, s.addressOf("web", 0), old.addressOf("web", 0))
	wantEqual(t, slices.Contains(s.Meta().Trial.Changes, text.TrialDropsShare.With("files", "/srv/www")), true)
}

func TestTrialNeverRunsWhatItCannotIsolate(t *testing.T) {
	process := &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Process{Process: &blixardv1.Process{Argv: []string{"/bin/true"}}}}
	probe := &blixardv1.Health{Probe: &blixardv1.Health_Tcp{Tcp: &blixardv1.TCPProbe{Host: "192.0.2.9", Port: 80}}}
	for why, spec := range map[string]*blixardv1.VMSpec{
		"it is a process":          process,
		"its flake forwards ports": forwardingSpec(2222),
		"its own network":          forwardingSpec(),
		"it is the ingress":        edited(imageSpec(), fields{"Service": bootspec.IngressService}),
		"its health check":         edited(imageSpec(), fields{"Health": probe}),
		"its modules":              systemSpec(),
	} {
		t.Run(why, func(t *testing.T) {
			old := equippedScene(t)
			old.addVM("app", spec)

			s := old.tried()
			s.wantVM("app", fields{"Run": false, "Placement": nil})
			s.refuseWith(&logv1.PowerOp{Name: "app", Run: true}, why)
			s.refuseWith(createCmd("later", spec), why)
		})
	}
}

func TestTrialRefusesAWayOutForARunningVM(t *testing.T) {
	old := equippedScene(t)
	old.runVM("web", sharingSpec())
	old.accept(updateCmd("web", imageSpec()))

	s := old.tried()
	s.refuseWith(updateCmd("web", sharingSpec()), "/srv/www")
	s.refuseWith(updateCmd("web", imageSpec(defaultInterface(8080))), "internal")
	wantEqual(t, s.request(rollbackCmd("web", 0)).Error != nil, true)
}

func TestMisfitsNameWhatTheNewMachinesLack(t *testing.T) {
	old := lanScene(t)
	old.changeFacts("ant", fields{"Shares": true, "AllowPaths": []string{"/srv"}})
	old.addVerified("192.0.2.50")
	old.accept(&logv1.CreateNetworkOp{Name: "lan", Spec: &logv1.NetworkSpec{Bridge: "br0"}})
	old.accept(edited(enableOp("first"), fields{"Settings.Server": "server"}))
	old.runVM("proxy", edited(imageSpec(), fields{"Service": bootspec.IngressService}))
	old.runVM("mail", publishedSpec(edited(tcpPort(2525), fields{"Address": "192.0.2.50"})))
	old.runVM("pinned", onHost("bee", imageSpec()))
	old.runVM("files", sharingSpec())
	old.addVM("gpu", withDevices(imageSpec(), "gpu"))

	s := old.restored()
	s.confirmOld()
	for _, host := range []string{"ant", "bee", "cat"} {
		s.accept(&logv1.RemoveNodeOp{Name: host, Lost: true})
	}
	s.addHost("new")

	list := func() (lines string) {
		for _, misfit := range s.Misfits() {
			lines += misfit.Subject + ": " + misfit.Message + "\n"
		}
		return lines
	}
	for _, want := range []string{
		"address/192.0.2.50: no host", "network/lan: it needs the bridge br0", "ingress: the domains may still lead to 192.0.2.50",
		"backups: ", "port 2525 at 192.0.2.50", "host=new, not bee", "vm/files: it has used /srv/www", "kind gpu",
	} {
		if !strings.Contains(list(), want) {
			t.Errorf("the misfits lack %q:\n%s", want, list())
		}
	}
	wantValues(t, s.IngressAddresses())
	wantFields(t, s.WithDerivedStatus(s.VM("mail")), fields{"PortConflicts.0.MissingAddress": "192.0.2.50"})

	// A host in the old subnet takes the address.
	s.reportFloating("new")
	if strings.Contains(list(), "192.0.2.50") {
		t.Errorf("the address has a holder, and is still listed:\n%s", list())
	}
}

func TestMisfitsFindAddressesOfOldMachines(t *testing.T) {
	spec := imageSpec()
	spec.GetBoot().Program = &blixardv1.Program{Env: map[string]string{"DB": "postgres://192.0.2.11:5432/shop"}}

	found := misfitMentions(&logv1.VM{Name: "web", Spec: spec}, []string{"192.0.2.1", "192.0.2.11"})
	wantEqual(t, len(found), 1)
	wantEqual(t, found[0].Message, "its spec has 192.0.2.11, the address of an old machine")
}
