package alert

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// receiver drives a tracker with a clock of its own.
type receiver struct {
	tracker   tracker
	now       time.Time
	delivered []string
	isDown    bool
}

// during returns what arrives while the alerts with some keys are present: +KEY for each that fires, and -KEY for each that ends.
func (r *receiver) during(length time.Duration, keys ...string) (got string) {
	var present []*blixardv1.Alert
	for _, key := range keys {
		present = append(present, parseKey(key))
	}

	for end := r.now.Add(length); r.now.Before(end); r.now = r.now.Add(checkInterval) {
		notification, after := r.tracker.update(r.now, present, r.delivered)
		if notification == nil || r.isDown {
			continue
		}
		r.delivered = after
		for _, alert := range notification.Firing {
			got += "+" + keyOf(alert)
		}
		for _, alert := range notification.Resolved {
			got += "-" + keyOf(alert)
		}
	}
	return got
}

func expect(t *testing.T, when, got, want string) {
	t.Helper()
	if got != want {
		t.Errorf("%s, the receiver got %q, want %q", when, got, want)
	}
}

const (
	lostHost     = "HostLost node/n2"
	downVM       = "VMDown vm/db"
	failedBackup = "BackupFailed vm/db"
)

func TestLastingProblemIsSentOnce(t *testing.T) {
	var r receiver
	expect(t, "during a reboot", r.during(50*time.Second, lostHost)+r.during(time.Hour), "")
	expect(t, "during a loss", r.during(time.Hour, lostHost), "+"+lostHost)

	r.tracker = tracker{}
	expect(t, "from a new leader", r.during(checkInterval)+r.during(time.Hour, lostHost), "")
	expect(t, "after the return", r.during(time.Hour), "-"+lostHost)
}

func TestCrashLoopIsOneAlert(t *testing.T) {
	var r receiver
	var got string
	for range 20 {
		got += r.during(time.Minute, downVM) + r.during(10*time.Second)
	}
	expect(t, "during 20 crashes", got, "+"+downVM)
}

func TestAlertWaitsForItsReceiver(t *testing.T) {
	r := receiver{isDown: true}
	r.during(time.Hour, lostHost)

	r.isDown = false
	expect(t, "after its outage", r.during(checkInterval, lostHost), "+"+lostHost)
}

func TestManyVMsDoNotHideFailedBackup(t *testing.T) {
	var keys []string
	for i := range 1000 {
		keys = append(keys, fmt.Sprint(downVM, i))
	}
	var r receiver
	r.during(10*time.Minute, keys...)

	expect(t, "with 1000 other alerts", r.during(checkInterval, append(keys, failedBackup)...), "+"+failedBackup)
	if len(r.delivered) != maxOfType+1 {
		t.Errorf("the state would have %d keys", len(r.delivered))
	}
}

func TestVMIsDownOnlyIfItsUserExpectsItToRun(t *testing.T) {
	never := &blixardv1.VMSpec{RestartPolicy: blixardv1.RestartPolicy_RESTART_POLICY_NEVER}
	for _, test := range []struct {
		name  string
		vm    *logv1.VM
		phase logv1.Phase
		want  bool
	}{
		{"running", &logv1.VM{Run: true}, logv1.Phase_PHASE_RUNNING, false},
		{"stopped by its user", &logv1.VM{}, logv1.Phase_PHASE_STOPPED, false},
		{"paused by its user", &logv1.VM{Run: true, Paused: true}, logv1.Phase_PHASE_PAUSED, false},
		{"paused by a full disk", &logv1.VM{Run: true}, logv1.Phase_PHASE_PAUSED, true},
		{"on a lost host", &logv1.VM{Run: true}, logv1.Phase_PHASE_UNREACHABLE, true},
		{"a failed command", &logv1.VM{Run: true, FinishedRun: 1, Spec: never}, logv1.Phase_PHASE_FAILED, false},
		{"a failed service", &logv1.VM{Run: true, FinishedRun: 1, Spec: never, Project: "shop"}, logv1.Phase_PHASE_FAILED, true},
		{"a completed job", &logv1.VM{Run: true, FinishedRun: 1, Spec: never, Project: "shop"}, logv1.Phase_PHASE_STOPPED, false},
	} {
		test.vm.RunGeneration = 1
		test.vm.Status = &logv1.VMStatus{Phase: test.phase}
		if got := isDown(test.vm); got != test.want {
			t.Errorf("%s: isDown is %t", test.name, got)
		}
	}
}

func TestFullDiskIsAnAlertUntilItsHostIsRemoved(t *testing.T) {
	full := &logv1.HostFacts{DiskShortage: &logv1.DiskShortage{NeededMib: 6145}}
	for _, test := range []struct {
		name string
		node *logv1.Node
		want string
	}{
		{"only a server", &logv1.Node{}, ""},
		{"enough space", &logv1.Node{Host: &logv1.HostState{}}, ""},
		{"full", &logv1.Node{Host: &logv1.HostState{Facts: full}}, "DiskFull node/n2"},
		{"full and silent", &logv1.Node{Host: &logv1.HostState{Facts: full, Epoch: 1, Suspect: true}}, "HostLost node/n2, DiskFull node/n2"},
		{"full and removed", &logv1.Node{Host: &logv1.HostState{Facts: full}, Lost: true}, ""},
	} {
		test.node.Name = "n2"
		var keys []string
		for _, alert := range ofNode(test.node) {
			keys = append(keys, keyOf(alert))
		}
		if got := strings.Join(keys, ", "); got != test.want {
			t.Errorf("%s: the alerts are %q, want %q", test.name, got, test.want)
		}
	}
}

func TestFailedPostHidesTheURL(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/login" {
			http.Redirect(w, r, "/login", http.StatusFound)
		}
	}))
	wantError := func(want string) {
		t.Helper()
		err := Post(t.Context(), server.URL+"/hunter2", &blixardv1.WebhookMessage{})
		if got := fmt.Sprint(err); !strings.Contains(got, want) || strings.Contains(got, "hunter2") {
			t.Errorf("got the error %q, want one with %q", got, want)
		}
	}

	wantError("302 Found")
	server.Close()
	webhookClient.CloseIdleConnections()
	wantError("connection refused")
}

func TestAlertAdvisesTheLogOnlyIfAGuestHasRun(t *testing.T) {
	for _, test := range []struct {
		name   string
		status *logv1.VMStatus
		want   bool
	}{
		{"crashed", &logv1.VMStatus{Attempt: 1, Reason: "Crashed"}, true},
		{"its port is taken", &logv1.VMStatus{Attempt: 1, Reason: "PortTaken"}, false},
		{"never placed", &logv1.VMStatus{Reason: "NoHostCan"}, false},
	} {
		advice := downAlert("VM", &logv1.VM{Name: "db", Status: test.status}).Advice
		if strings.Contains(advice, "blixard logs") != test.want {
			t.Errorf("%s: the advice is %q", test.name, advice)
		}
	}
}

func TestWebhookTextHasAdviceOnItsOwnLine(t *testing.T) {
	unhealthy := &blixardv1.Alert{Type: "VMUnhealthy", Message: "down.\nNext: forged", Advice: "see 'blixard logs db'"}
	got := describe(&blixardv1.WebhookMessage{ClusterId: "a", Firing: []*blixardv1.Alert{unhealthy}})
	if want := "Blixard cluster a\nVMUnhealthy: down. Next: forged.\nNext: see 'blixard logs db'."; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestWebhookGetsOnlyWhatViewersRead(t *testing.T) {
	unhealthy := &blixardv1.Alert{
		Type:    vmUnhealthy,
		Subject: "vm/web",
		Message: "the VM web fails its health check: GET http://10.210.0.2:80/health?token=hunter2 returned 503",
		Advice:  "see 'blixard vm get web'",
	}
	lost := &blixardv1.Alert{Type: hostLost, Subject: "node/n2", Message: "n2 does not respond"}

	got := forWebhook("a", &blixardv1.WebhookMessage{Firing: []*blixardv1.Alert{unhealthy, lost}, Resolved: []*blixardv1.Alert{unhealthy}})
	if strings.Contains(got.String(), "hunter2") {
		t.Errorf("the message has the token: %v", got)
	}
	for _, want := range []string{"cluster a", "the VM web fails its health check: (hidden)", unhealthy.Advice, lost.Message, "Resolved: VMUnhealthy of vm/web"} {
		if !strings.Contains(got.Text, want) {
			t.Errorf("the text lacks %q:\n%s", want, got.Text)
		}
	}
}
