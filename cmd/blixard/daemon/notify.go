package daemon

import (
	"net"
	"os"
	"strings"
)

// notifier implements systemd's sd_notify protocol. Without NOTIFY_SOCKET, it does nothing.
type notifier struct{ socket string }

// newNotifier removes the socket from the environment, so that no VM process can send notifications
// for the daemon.
func newNotifier() notifier {
	socket := os.Getenv("NOTIFY_SOCKET")
	_ = os.Unsetenv("NOTIFY_SOCKET") // never fails on Unix
	return notifier{socket}
}

// sendState sends a state such as READY=1, best effort.
func (n notifier) sendState(state string) {
	if n.socket == "" {
		return
	}

	name := n.socket
	if abstract, ok := strings.CutPrefix(name, "@"); ok {
		name = "\x00" + abstract // a socket in the abstract namespace; see unix(7)
	}
	conn, err := net.DialUnix("unixgram", nil, &net.UnixAddr{Name: name, Net: "unixgram"})
	if err != nil {
		return
	}
	defer conn.Close()
	_, _ = conn.Write([]byte(state))
}
