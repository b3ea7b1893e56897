package e2e

import (
	"bufio"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/torture"
)

// nixOSSubject is a VM of a flake, with two copies. Its runner is the stand-in for that of microvm.nix, and boots the
// test guest, which stores each record in a block of its own. The hosts share one Nix store.
type nixOSSubject struct {
	*tortureRun
	nix     *nixCluster
	flake   string
	commits commitLog
}

const (
	nixOSVM     = "ledger"
	recordsPort = "8"
)

// The test guest has no DHCP client, so its addresses are fixed.
const (
	nixOSProject = `
		blixard.vms.ledger = {
			copies = 2;
			interfaces = [ { network = "ledger"; mac = "02:00:00:00:00:07"; address = "10.77.0.2"; ports = [ { hostPort = 8; guestPort = 8; } ]; } ];
		};
		nixosConfigurations.ledger = guest { microvm.volumes = [ { image = "data.img"; size = 4096; fsType = "raw"; } ]; };`
	nixOSNetwork    = "10.77.0.0/24"
	nixOSKernelArgs = "blixard.records=data ip=10.77.0.2::10.77.0.1:255.255.255.0::cluster0:off ifname=cluster0:02:00:00:00:00:07"
)

func newNixOSSubject(r *tortureRun) subject {
	nix, configure := newNixCluster(r.t)
	nix.Cluster = r.rig.Cluster

	kernel, _ := guestFiles(r.t)
	var o options
	configure(&o)
	for i, m := range r.machines {
		m.Flags = append(m.Flags, o.flags(i+1)...)
		o.change(i+1, m.Node)
		m.Env = append(m.Env, "BLIXARD_CACHE="+filepath.Dir(kernel)) // which the HOME for Nix would hide
	}
	return &nixOSSubject{tortureRun: r, nix: nix}
}

func (s *nixOSSubject) vms() []string { return []string{nixOSVM} }

func (s *nixOSSubject) create() {
	s.say("deploying the flake")
	lines := append(bootingLines(s.t), "disk=4096", "PATH='"+s.path+"'", `append="$append `+nixOSKernelArgs+`"`)
	s.flake = s.nix.projectFlake(nixOSProject, lines...)
	s.insist("network", "create", nixOSVM, nixOSNetwork)
	s.insist("deploy", "--yes", s.flake)
}

func (s *nixOSSubject) remove() {
	s.insist("deploy", "--yes", "--down", "--volumes", s.flake)
	s.insist("network", "delete", "-y", nixOSVM)
}

func (s *nixOSSubject) clients() []subjectClient {
	return s.committers("NixOS VM", 200*time.Millisecond, s.newCommitter)
}

// recordsConn is a connection to the records of the test guest.
type recordsConn struct {
	net.Conn
	in *bufio.Reader
}

func connectToRecords(dial dialer) (*recordsConn, error) {
	conn, err := dial(recordsPort)
	if err != nil {
		return nil, err
	}
	return &recordsConn{conn, bufio.NewReader(conn)}, nil
}

// exchange sends requests, and returns an answer for each.
func (c *recordsConn) exchange(requests ...string) (answers []string, err error) {
	_ = c.SetDeadline(time.Now().Add(requestTimeout))
	if _, err := fmt.Fprintln(c, strings.Join(requests, "\n")); err != nil {
		return nil, err
	}

	for range requests {
		answer, err := c.in.ReadString('\n')
		if err != nil {
			return nil, err
		}
		answers = append(answers, strings.TrimSpace(answer))
	}
	return answers, nil
}

func recordWord(id int64) string { return fmt.Sprint("record-", id) }

// newCommitter returns a request that stores a record. It keeps its connection until an error.
func (s *nixOSSubject) newCommitter(dial dialer) func() error {
	var conn *recordsConn
	return func() (err error) {
		if conn == nil {
			if conn, err = connectToRecords(dial); err != nil {
				return err
			}
		}

		err = s.commits.commit(func(id int64) error {
			answers, err := conn.exchange(fmt.Sprintf("put %d %s", id, recordWord(id)))
			if err == nil && answers[0] != "ok" {
				return fmt.Errorf("the answer is %q", answers[0])
			}
			return err
		})
		if err != nil {
			conn.Close()
			conn = nil
		}
		return err
	}
}

func (s *nixOSSubject) log() *commitLog { return &s.commits }

func (s *nixOSSubject) examine() { s.addLedger(s.readBack()) }

func (s *nixOSSubject) readBack() torture.Ledger {
	return s.readLedger("the NixOS VM", &s.commits, s.readRecords)
}

// readRecords returns the confirmed records that have the right content.
func (s *nixOSSubject) readRecords() (stored []int64, err error) {
	const batch = 50

	conn, err := connectToRecords(s.dialFloating)
	if err != nil {
		return nil, err
	}
	defer conn.Close()

	for ids := range slices.Chunk(s.commits.confirmedIDs(), batch) {
		var requests []string
		for _, id := range ids {
			requests = append(requests, fmt.Sprint("get ", id))
		}
		answers, err := conn.exchange(requests...)
		if err != nil {
			return nil, err
		}

		for i, id := range ids {
			if answers[i] == recordWord(id) {
				stored = append(stored, id)
			}
		}
	}
	return stored, nil
}
