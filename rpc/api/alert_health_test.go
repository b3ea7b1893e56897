package api_test

import (
	"crypto/x509"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/alert"
	"github.com/blixard/blixard/rpc/condition"
	"github.com/blixard/blixard/rpc/rpctest"
)

const day = 24 * time.Hour

func wantAlerts(t *testing.T, when string, alerts []*blixardv1.Alert, want string) {
	t.Helper()
	var keys []string
	for _, found := range alerts {
		keys = append(keys, found.Type+" "+found.Subject)
	}
	if got := strings.Join(keys, ", "); got != want {
		t.Errorf("%s, the alerts are %q, want %q", when, got, want)
	}
}

// reportWeb reports the running container web at a time, and returns the alerts about VMs then.
func (s podScene) reportWeb(at time.Time, web *logv1.ContainerStatus) []*blixardv1.Alert {
	s.Lock()
	defer s.Unlock()
	web.Name = "web"
	web.Phase = logv1.Phase_PHASE_RUNNING
	web.RunGeneration = 1
	web.Attempt = web.LastFailure.GetAttempt() + 1

	vm := s.State.VM("shop")
	host := s.State.Node(s.node.ID).Host
	observed := &logv1.Observation{
		Uid: vm.Uid, Incarnation: vm.Placement.Incarnation, Sequence: host.Sequence + 1, AssignmentRevision: vm.AssignmentRevision,
		Phase: logv1.Phase_PHASE_RUNNING, Attempt: 1, SpecGeneration: 1, Containers: []*logv1.ContainerStatus{web, vm.Status.Containers[1]},
	}
	report := &logv1.HostReportOp{NodeId: s.node.ID, BootId: host.BootId, Epoch: host.Epoch, Observations: []*logv1.Observation{observed}}
	s.ClockAhead = time.Until(at)
	s.Apply(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: report}})
	return alert.OfVMs(s.State, at)
}

func TestUnhealthyContainerIsAnAlert(t *testing.T) {
	s := newPodScene(t)
	now := time.Now()
	withHealth := func(health logv1.HealthState) []*blixardv1.Alert {
		return s.reportWeb(now, &logv1.ContainerStatus{Health: health})
	}

	wantAlerts(t, "after the start", withHealth(logv1.HealthState_HEALTH_STATE_UNKNOWN), "")
	wantAlerts(t, "without a result for an hour", alert.OfVMs(s.State, now.Add(time.Hour)), "VMUnhealthy vm/shop/web")
	wantAlerts(t, "after a success", withHealth(logv1.HealthState_HEALTH_STATE_HEALTHY), "")
	wantAlerts(t, "after failures", withHealth(logv1.HealthState_HEALTH_STATE_UNHEALTHY), "VMUnhealthy vm/shop/web")

	list, err := s.admin.API.Alert.ListAlerts(t.Context(), &blixardv1.ListAlertsRequest{})
	if err != nil || len(list.Alerts) != 1 || !list.Alerts[0].Pending {
		t.Errorf("a new problem is listed as %v, %v", list, err)
	}

	s.must(s.admin.API.VM.StopVM(t.Context(), &blixardv1.StopVMRequest{Name: "shop/web"}))
	wantAlerts(t, "during a stop", alert.OfVMs(s.State, now), "")
}

func TestCrashesEveryFewMinutesAreAnAlert(t *testing.T) {
	s := newPodScene(t)
	now := time.Now()
	var attempt uint32
	crashAfter := func(pause time.Duration) []*blixardv1.Alert {
		now = now.Add(pause)
		attempt++
		return s.reportWeb(now, &logv1.ContainerStatus{LastFailure: &logv1.Failure{Attempt: attempt, Reason: "Crashed", ExitCode: 1}})
	}

	for range 5 {
		wantAlerts(t, "after a few failures while a database restarts", crashAfter(2*time.Second), "")
	}
	wantAlerts(t, "after the second crash", crashAfter(4*time.Minute), "")
	wantAlerts(t, "after the third crash", crashAfter(4*time.Minute), "VMDown vm/shop/web")
	wantAlerts(t, "a quarter of an hour later", alert.OfVMs(s.State, now.Add(15*time.Minute)), "")
}

func TestFullOrDamagedDiskIsAnAlert(t *testing.T) {
	s := newPodScene(t)
	s.ReportVolumes(s.node.ID, 0)
	uid := s.State.VM("shop").Volumes[0].Uid
	monitor := s.node.Server.Conditions
	with := func(systems ...*blixardv1.FileSystem) []*blixardv1.Alert {
		s.node.Conditions.Set(uid, systems...)
		monitor.Poll(t.Context(), s.State)
		return alert.OfVolumes(s.State, monitor.Latest())
	}
	const (
		isFull    = "VolumeFull volume/shop/writable-layer"
		isDamaged = "VolumeDamaged volume/shop/writable-layer"
	)
	full := &blixardv1.FileSystem{UsedBytes: 90, AvailableBytes: 10}

	wantAlerts(t, "with room", with(&blixardv1.FileSystem{UsedBytes: 89, AvailableBytes: 11}), "")
	wantAlerts(t, "with little space", with(full), isFull)
	wantAlerts(t, "with few inodes", with(&blixardv1.FileSystem{UsedInodes: 95, AvailableInodes: 5}), isFull)
	wantAlerts(t, "after an error", with(&blixardv1.FileSystem{Damaged: true}), isDamaged)
	wantAlerts(t, "without a superblock", with(), isDamaged)

	s.must(s.admin.API.VM.StopVM(t.Context(), &blixardv1.StopVMRequest{Name: "shop"}))
	wantAlerts(t, "for a stopped VM", with(full), "")

	s.node.Conditions.Set("volume-of-another-host", full)
	with()
	if monitor.Latest().Volumes["volume-of-another-host"] != nil {
		t.Error("a host has answered for a volume that it does not have")
	}
}

func TestTokenIsAnAlertBeforeItExpires(t *testing.T) {
	s := newPodScene(t)
	create := func(name string, kind blixardv1.TokenKind, lifetime time.Duration) {
		request := &blixardv1.CreateTokenRequest{Name: name, Kind: kind, Role: blixardv1.Role_ROLE_VIEWER, Lifetime: durationpb.New(lifetime)}
		if _, err := s.admin.API.Access.CreateToken(t.Context(), request); err != nil {
			t.Fatal(err)
		}
	}
	begin := time.Now()
	create("year", blixardv1.TokenKind_TOKEN_KIND_API, 365*day)
	create("week", blixardv1.TokenKind_TOKEN_KIND_API, 8*day)
	create("job", blixardv1.TokenKind_TOKEN_KIND_API, time.Hour)
	create("bob", blixardv1.TokenKind_TOKEN_KIND_USER, 2*day)
	after := func(age time.Duration) []*blixardv1.Alert {
		return alert.OfExpiry(s.State, condition.Report{}, begin.Add(age))
	}

	wantAlerts(t, "after five days", after(5*day), "")
	wantAlerts(t, "after a week", after(7*day), "TokenExpiring token/week")
	wantAlerts(t, "15 days before the end of the year", after(350*day), "TokenExpiring token/week")
	if alerts := after(352 * day); len(alerts) != 2 {
		t.Errorf("13 days before the end of the year, the alerts are %v", alerts)
	}
}

func TestCertificatesAreAlertsBeforeTheyExpire(t *testing.T) {
	n := &rpctest.Node{}
	w := rpctest.StartCluster(t, rpctest.NewAuthority(t).NodeCert, n)
	ca, err := x509.ParseCertificate(w.State.Authority().GetCertificate())
	if err != nil {
		t.Fatal(err)
	}

	nodeEnd := n.TLS.Certificate().NotAfter
	report := condition.Report{Certificates: map[uint64]time.Time{n.ID: nodeEnd}}
	wantAlerts(t, "when the renewal is due", alert.OfExpiry(w.State, report, nodeEnd.Add(-29*day)), "")
	wantAlerts(t, "when it has kept failing", alert.OfExpiry(w.State, report, nodeEnd.Add(-20*day)), "NodeCertificateExpiring node/"+n.Name)

	wantAlerts(t, "91 days before the end of the CA", alert.OfExpiry(w.State, condition.Report{}, ca.NotAfter.Add(-91*day)), "")
	wantAlerts(t, "89 days before it", alert.OfExpiry(w.State, condition.Report{}, ca.NotAfter.Add(-89*day)), "CAExpiring cluster")
}
