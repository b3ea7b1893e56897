package e2e

import (
	"bufio"
	"fmt"
	"net"
	"strings"
	"time"
)

// These are the guests that store numbered commits, and their clients.

// RequestTimeout is long, because clients that give up on a slow guest and try again make it slower still.
const RequestTimeout = 2 * time.Minute

// Dialer connects to a published port.
type Dialer func(port string) (net.Conn, error)

// The compose project in testdata/ledger, and its VM. The path also holds in the torture's directory.
const (
	LedgerProject = "../e2e/testdata/ledger"
	LedgerPod     = "front-pod"
)

// CommitToLedger returns nil if the pod has confirmed the commit of a number.
func CommitToLedger(dial Dialer, id int64) error {
	answer, err := AskLedger(dial, fmt.Sprint(id))
	if err == nil && answer != fmt.Sprint(id) {
		return fmt.Errorf("the answer to %d is %q", id, answer)
	}
	return err
}

// AskLedger sends one line to testdata/ledger/ledger.php, and returns its answer.
func AskLedger(dial Dialer, line string) (string, error) {
	conn, err := dial("7100")
	if err != nil {
		return "", err
	}
	defer conn.Close()

	_ = conn.SetDeadline(time.Now().Add(RequestTimeout))
	if _, err := fmt.Fprintln(conn, line); err != nil {
		return "", err
	}
	answer, err := bufio.NewReader(conn).ReadString('\n')
	return strings.TrimSpace(answer), err
}

const (
	NixOSVM     = "ledger"
	recordsPort = "8"
)

// The test guest has no DHCP client, so its addresses are fixed.
const (
	NixOSProject = `
		blixard.vms.ledger = {
			copies = 2;
			interfaces = [ { network = "ledger"; mac = "02:00:00:00:00:07"; address = "10.77.0.2"; ports = [ { hostPort = 8; guestPort = 8; } ]; } ];
		};
		nixosConfigurations.ledger = guest { microvm.volumes = [ { image = "data.img"; size = 4096; fsType = "raw"; } ]; };`
	NixOSNetwork    = "10.77.0.0/24"
	NixOSKernelArgs = "blixard.records=data ip=10.77.0.2::10.77.0.1:255.255.255.0::cluster0:off ifname=cluster0:02:00:00:00:00:07"
)

// RecordsConn is a connection to the records of the test guest.
type RecordsConn struct {
	net.Conn
	in *bufio.Reader
}

// ConnectToRecords connects to the VM of NixOSProject.
func ConnectToRecords(dial Dialer) (*RecordsConn, error) {
	conn, err := dial(recordsPort)
	if err != nil {
		return nil, err
	}
	return &RecordsConn{conn, bufio.NewReader(conn)}, nil
}

// Exchange sends requests, and returns an answer for each.
func (c *RecordsConn) Exchange(requests ...string) (answers []string, err error) {
	_ = c.SetDeadline(time.Now().Add(RequestTimeout))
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
