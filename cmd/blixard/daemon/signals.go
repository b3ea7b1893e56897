package daemon

import (
	"log/slog"
	"os"
	"os/signal"
	"syscall"
)

// ignoreHangups discards SIGHUP and SIGPIPE until stop is called. A closed terminal, logrotate or
// the exit of the log's reader would otherwise end the daemon.
//
// signal.Ignore is unsuitable, because child processes would inherit it.
func ignoreHangups(log *slog.Logger) (stop func()) {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGHUP, syscall.SIGPIPE)
	go func() {
		for received := range signals {
			if received == syscall.SIGHUP { // logging a SIGPIPE would cause another
				log.Info("SIGHUP has no effect: the daemon reads its configuration only when it starts, and writes its log to the standard error")
			}
		}
	}()

	return func() {
		signal.Stop(signals)
		close(signals)
	}
}
