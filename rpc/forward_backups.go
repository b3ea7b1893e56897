package rpc

import (
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httputil"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/mtls"
)

// readsRepository has the procedures that must run on a server that reaches the backups.
var readsRepository = map[string]bool{
	blixardv1connect.BackupServiceListBackupsProcedure:      true,
	blixardv1connect.RestoreServiceRestoreBackupProcedure:   true,
	blixardv1connect.RestoreServiceGetProjectFilesProcedure: true,
	blixardv1connect.RestoreServiceReadShareProcedure:       true,
	blixardv1connect.BackupServiceDeleteBackupsProcedure:    true,
}

// forwardedHeader prevents a loop between two servers while one of them has older settings.
const forwardedHeader = "Blixard-Forwarded-To-Repository"

// forwardToRepository proxies the requests that read the backups, if those are in a directory of another server. That
// server acts in the name of the caller, so events name the user, and a revocation also stops a running restore.
func forwardToRepository(store backend.Store, g *gate.Gate, tls *mtls.TLS, log *slog.Logger, next http.Handler) http.Handler {
	transports := newServerTransport(store, g, tls)

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		owner := otherOwnerOfRepository(store, r)
		if owner == nil {
			next.ServeHTTP(w, r)
			return
		}

		log.Info("passing a request on to the server with the backups",
			"procedure", gate.Method(r.URL.Path), "principal", gate.CallerOf(r.Context()).Name, "server", owner.Name)
		proxy := &httputil.ReverseProxy{
			Transport:     transports.http2,
			FlushInterval: -1, // flush after each write, because a response may be a stream
			ErrorLog:      slog.NewLogLogger(log.Handler(), slog.LevelDebug),
			Rewrite: func(r *httputil.ProxyRequest) {
				rewriteInCallersName(r, tls.Scheme())
				r.Out.URL.Host = owner.Address
				r.Out.Header.Set(forwardedHeader, "true")
			},
			ErrorHandler: func(w http.ResponseWriter, r *http.Request, cause error) {
				g.Reject(w, r, apierr.FailedPrecondition(
					fmt.Sprintf("the backups are in a directory of %s, which does not respond: %v", owner.Name, cause),
					"start that server; or copy the directory to another path on this one, and run 'blixard backup enable DIRECTORY'"))
			},
		}
		proxy.ServeHTTP(w, r)
	})
}

// otherOwnerOfRepository returns the server that has to handle a request in place of this one, or nil.
func otherOwnerOfRepository(store backend.Store, r *http.Request) *logv1.Node {
	if !readsRepository[r.URL.Path] || r.Header.Get(forwardedHeader) != "" {
		return nil
	}
	view, err := store.State(r.Context(), backend.Stale)
	if err != nil {
		return nil // the handler reports it
	}

	owner := view.NodeByName(view.BackupConfig().GetSettings().GetServer())
	if !cluster.IsServer(owner) || owner.Lost || owner.Id == store.Identity().ID {
		return nil
	}
	return owner
}
