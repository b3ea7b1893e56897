package torture_test

import (
	"cmp"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/cmd/blixard/e2e"
	"github.com/blixard/blixard/cmd/blixard/torture"
	"github.com/blixard/blixard/vmm/network/netnstest"
)

// tortureSubjects is what runs in the cluster. prepare is called before the daemons start, and may change their flags.
var tortureSubjects = []struct {
	name    string
	prepare func(*tortureRun) subject
}{
	{"shop", newShopSubject},
	{"pod", newPodSubject},
	{"nixos", newNixOSSubject},
	{"api", newAPISubject},
	{"backups", newBackupsSubject}, // the last one, because it restores the others
}

// prepareSubjects prepares those that --subjects selects.
func (r *tortureRun) prepareSubjects() {
	var all []string
	for _, s := range tortureSubjects {
		all = append(all, s.name)
	}
	for _, i := range slices.Sorted(slices.Values(chooseByName(r.t, all, *tortureOnly))) {
		r.subjects = append(r.subjects, tortureSubjects[i].prepare(r))
	}
	if len(r.vmNames()) == 0 {
		r.t.Fatal("--subjects must name one that runs a VM")
	}
}

// chooseByName returns the positions in all of the names in a list with commas. An empty list chooses all.
func chooseByName(t testing.TB, all []string, list string) (chosen []int) {
	for name := range strings.SplitSeq(cmp.Or(list, strings.Join(all, ",")), ",") {
		i := slices.Index(all, name)
		if i < 0 {
			t.Fatalf("there is no %q: use some of %s", name, strings.Join(all, ","))
		}
		chosen = append(chosen, i)
	}
	return chosen
}

// subject is something that must survive the faults.
type subject interface {
	// create deploys the subject in a healthy cluster.
	create()
	// vms returns the names of the VMs that must run. The first one has the data, if any has.
	vms() []string
	clients() []subjectClient
	// examine adds to the record what the subject has stored, after the clients have stopped. The subject may be broken.
	examine()
	// remove deletes all that create has created.
	remove()
}

// subjectClient repeats one request, in a goroutine of its own.
type subjectClient struct {
	// service is the name of its lane on the page. A client without one is not expected to get answers.
	service string
	pause   time.Duration
	ask     func() error
}

// silenceTimeout ends a connection whose other end acknowledges nothing.
const silenceTimeout = 5 * time.Second

// pauseAfter returns the pause after a failed request. PostgreSQL forks for each attempt, also to refuse it. An
// emulated guest would have no CPU left for its recovery.
func (c subjectClient) pauseAfter(err error) time.Duration {
	switch {
	case c.service == "":
		return 10 * time.Second
	case errors.Is(err, e2e.ErrPostgres):
		return 2 * time.Second
	}
	return 250 * time.Millisecond
}

func (r *tortureRun) vmNames() (names []string) {
	for _, s := range r.subjects {
		names = append(names, s.vms()...)
	}
	return names
}

// createSubjects also adds the floating address, at which the clients reach them.
func (r *tortureRun) createSubjects() {
	r.insist("address", "create", r.rig.FloatingAddress)

	var creating sync.WaitGroup
	for _, s := range r.subjects {
		creating.Go(func() {
			defer r.failOnPanic()
			s.create()
		})
	}
	creating.Wait()
}

func (r *tortureRun) startClients() (stop func()) {
	var stops []func()
	for _, s := range r.subjects {
		for _, c := range s.clients() {
			stops = append(stops, r.startClient(c))
		}
	}
	return func() {
		for _, stop := range stops {
			stop()
		}
		r.closeConnections()
	}
}

func (r *tortureRun) startClient(c subjectClient) (stop func()) {
	lane := -1
	if c.service != "" {
		r.note(func(record *torture.Record) {
			lane = len(record.Services)
			record.Services = append(record.Services, torture.Service{Name: c.service})
		})
	}

	var lastAnswer time.Duration // 0 during the first boot, which is not an outage
	return r.repeat(c.pause, func() {
		began := r.now()
		err := c.ask()
		request := torture.Request{Span: torture.Span{From: began, To: r.now()}, Failed: err != nil}

		if lane >= 0 && err == nil {
			if outage := request.To - lastAnswer; lastAnswer != 0 && outage > silenceTimeout {
				r.say("%s answers again, after %.1f s", c.service, outage.Seconds())
			}
			lastAnswer = request.To
		}
		if lastAnswer != 0 {
			r.note(func(record *torture.Record) {
				record.Services[lane].Requests = append(record.Services[lane].Requests, request)
			})
		}
		if err != nil {
			r.sleep(c.pauseAfter(err))
		}
	})
}

// dialFloating connects from the client's machine to the floating address.
func (r *tortureRun) dialFloating(port string) (net.Conn, error) {
	return r.dialFrom(r.rig.Client, net.JoinHostPort(r.rig.FloatingAddress, port))
}

// localDialer connects from a host to itself, and so also reaches a VM whose host is cut off.
func (r *tortureRun) localDialer(m *tortureMachine) e2e.Dialer {
	return func(port string) (net.Conn, error) {
		return r.dialFrom(m.network(), net.JoinHostPort("127.0.0.1", port))
	}
}

// dialFrom returns a connection that fails when its peer is gone.
func (r *tortureRun) dialFrom(machine *netnstest.Namespace, address string) (net.Conn, error) {
	conn, err := machine.Dial("tcp", nil, address, time.Second)
	if err != nil {
		return nil, err
	}

	tcp := conn.(*net.TCPConn)
	orPanic(0, tcp.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: time.Second, Interval: time.Second}))
	orPanic(0, orPanic(tcp.SyscallConn()).Control(func(fd uintptr) {
		orPanic(0, unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(silenceTimeout.Milliseconds())))
	}))

	r.mu.Lock()
	defer r.mu.Unlock()
	r.connections = append(r.connections, conn)
	return conn, nil
}

// closeConnections ends the requests that wait. A VM also waits for open connections before it stops.
func (r *tortureRun) closeConnections() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, conn := range r.connections {
		conn.Close()
	}
	r.connections = nil
}

// commitLog numbers the commits of a subject, and keeps the confirmed ones.
type commitLog struct {
	mu        sync.Mutex
	last      int64
	confirmed []int64
	times     []time.Time // of each confirmation
}

// commit calls a function with a new number. The commit is confirmed if the function succeeds.
func (l *commitLog) commit(store func(id int64) error) error {
	l.mu.Lock()
	l.last++
	id := l.last
	l.mu.Unlock()

	if err := store(id); err != nil {
		return err
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	l.confirmed = append(l.confirmed, id)
	l.times = append(l.times, time.Now())
	return nil
}

func (l *commitLog) confirmedIDs() []int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clip(l.confirmed)
}

func (l *commitLog) confirmedBefore(moment time.Time) []int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	count, _ := slices.BinarySearchFunc(l.times, moment, time.Time.Compare)
	return slices.Clip(l.confirmed[:count])
}

func (r *tortureRun) addLedger(ledger torture.Ledger) {
	r.note(func(record *torture.Record) { record.Ledgers = append(record.Ledgers, ledger) })
}

// committers returns a client at the floating address, and a slower one on each host. newAsk returns the request of one.
func (r *tortureRun) committers(service string, pause time.Duration, newAsk func(e2e.Dialer) func() error) []subjectClient {
	const slower = 10

	clients := []subjectClient{{service: service, pause: pause, ask: newAsk(r.dialFloating)}}
	for _, m := range r.machines {
		clients = append(clients, subjectClient{pause: slower * pause, ask: newAsk(r.localDialer(m))})
	}
	return clients
}

// readLedger returns the ledger of a subject. read returns the stored commits.
func (r *tortureRun) readLedger(name string, log *commitLog, read func() ([]int64, error)) torture.Ledger {
	ledger := torture.Ledger{Subject: name, Confirmed: log.confirmedIDs()}
	err := r.retry("the commits of "+name, time.Minute, func() (err error) {
		ledger.Stored, err = read()
		return err
	})
	if err != nil {
		ledger.Unreadable = err.Error()
	}
	return ledger
}
