// Package webcmd has the command 'blixard web'. It gives the server of package rpc/client/web a port, a login file, and
// the code of the commands that the page can run.
package webcmd

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/backup"
	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/deploy"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client/web"
)

// Cmd is 'blixard web'.
type Cmd struct {
	Port uint16 `placeholder:"PORT" help:"Port on 127.0.0.1 (default: a free one)."`
	Open bool   `negatable:"" default:"true" help:"Open the login file with the program in BROWSER, or with the default browser."`
}

func (c *Cmd) Run(ctx context.Context, flags *cmdclient.Flags, open cmdclient.Opener) error {
	page, ok := web.EmbeddedPage()
	if !ok {
		return &failure.Failure{
			Code: failure.ExitError,
			What: "this program was built without the web console",
			Why:  "only scripts/build builds the page, and it requires Node.js",
			Next: "install Node.js 26, and run 'scripts/build' in Blixard's source",
		}
	}
	if flags.RequestID != "" || !flags.Wait {
		return failure.Usagef("the console makes many changes, so it supports neither --request-id nor --no-wait")
	}

	// The flags are read first, because open adds the default servers to them.
	config := web.Config{Page: page, Flags: clusterFlags(flags)}
	cli, err := open()
	if err != nil {
		return err
	}
	if _, err := cli.API.Cluster.GetCluster(cli.Context(), &blixardv1.GetClusterRequest{Brief: true}); err != nil {
		return err
	}
	return c.serve(ctx, cli, config)
}

// serve completes config, lets one browser log in, and serves the console until ctx ends.
func (c *Cmd) serve(ctx context.Context, cli *cmdclient.Client, config web.Config) error {
	listener, err := net.Listen("tcp4", fmt.Sprint("127.0.0.1:", c.Port))
	if err != nil {
		return &failure.Failure{
			Code: failure.ExitError,
			What: "cannot open the port of the console",
			Why:  err.Error(),
			Next: "choose another --port",
		}
	}
	defer listener.Close()

	var login loginFile // is written below, because it needs the URL
	config.Client = cli.Client
	config.Deployer = deploy.WebDeployer{Client: cli}
	config.Restorer = backup.WebRestorer{Client: cli}
	config.Address = strings.TrimSuffix(listener.Addr().String(), ":80") // as browsers write it
	config.OnLogin = func() {
		login.remove()
		fmt.Fprintln(cli.Err, "A browser has logged in. Ctrl-C ends the console.")
	}
	config.OnUnseenFailure = func(err error) {
		f := failure.AsFailure(err)
		fmt.Fprintf(cli.Err, "A deploy or a restore has failed: %s\n", output.OneLine(f.What))
		if f.Next != "" {
			fmt.Fprintf(cli.Err, "  next: %s\n", output.OneLine(f.Next))
		}
	}
	handler, url := web.New(config)

	login, err = writeLoginFile(url)
	if err != nil {
		return &failure.Failure{
			Code: failure.ExitError,
			What: "cannot write the login file",
			Why:  err.Error(),
			Next: "set TMPDIR to a writable directory",
		}
	}
	defer login.remove()

	fmt.Fprintf(cli.Out, "The console is at http://%s. This file logs one browser in:\n  %s\n", config.Address, login.url())
	if c.Open {
		go login.open(cli.Err)
	}
	return serveConsole(ctx, listener, handler)
}

// serveConsole returns when ctx has ended, and the deploys and restores have released their locks.
func serveConsole(ctx context.Context, listener net.Listener, handler http.Handler) error {
	server := &http.Server{
		Handler:           handler,
		ReadHeaderTimeout: 10 * time.Second,
		IdleTimeout:       time.Minute,
		BaseContext:       func(net.Listener) context.Context { return ctx },
	}

	failed := make(chan error, 1)
	go func() { failed <- server.Serve(listener) }()
	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
	}

	grace, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Second)
	defer cancel()
	_ = server.Shutdown(grace) // the end of the process closes the remaining connections
	return nil
}

// clusterFlags returns the flags that have chosen the cluster, for the command lines that the page shows.
func clusterFlags(f *cmdclient.Flags) (flags []string) {
	if f.Context != "" {
		flags = append(flags, "--context="+f.Context)
	}
	if servers := strings.Join(f.Server, ","); servers != "" && servers != os.Getenv("BLIXARD_SERVER") {
		flags = append(flags, "--server="+servers)
	}
	return flags
}
