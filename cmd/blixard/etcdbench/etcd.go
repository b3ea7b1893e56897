package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
)

// etcdCommand makes this program an etcd server.
const etcdCommand = "etcd"

// serveEtcd runs a server with etcd's defaults. The arguments are its name, directory, client and peer addresses, and the cluster.
func serveEtcd(ctx context.Context, args []string) error {
	cfg := embed.NewConfig()
	cfg.Name = args[0]
	cfg.Dir = args[1]
	cfg.ListenClientUrls = []url.URL{{Scheme: "https", Host: args[2]}}
	cfg.ListenPeerUrls = []url.URL{{Scheme: "https", Host: args[3]}}
	cfg.InitialCluster = args[4]

	cfg.AdvertiseClientUrls = cfg.ListenClientUrls
	cfg.AdvertisePeerUrls = cfg.ListenPeerUrls
	cfg.ClientAutoTLS = true
	cfg.PeerAutoTLS = true
	cfg.SelfSignedCertValidity = 1 // in years
	// Without a port for HTTP, etcd serves gRPC through net/http, which its manual advises against.
	cfg.ListenClientHttpUrls = []url.URL{{Scheme: "https", Host: "127.0.0.1:0"}}

	server, err := embed.StartEtcd(cfg)
	if err != nil {
		return err
	}
	defer server.Close()

	select {
	case <-ctx.Done():
		return nil
	case err := <-server.Err():
		return err
	}
}

func startEtcd(ctx context.Context, c *cluster) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}

	addresses, err := freeAddresses(2 * serverCount)
	if err != nil {
		return err
	}
	servers := addresses[:serverCount]
	peers := addresses[serverCount:]

	var members []string
	for i, peer := range peers {
		members = append(members, fmt.Sprintf("e%d=https://%s", i, peer))
	}
	initialCluster := strings.Join(members, ",")
	for i := range servers {
		name := fmt.Sprintf("e%d", i)
		dir := filepath.Join(c.dir, name)
		if err := c.startProcess(name, self, etcdCommand, name, dir, servers[i], peers[i], initialCluster); err != nil {
			return err
		}
	}

	// Each try asks the next server, so leader is correct when await has succeeded.
	leader := -1
	c.dial = func(i int) (conn, error) { return dialEtcd(servers[(leader+i)%serverCount]) }
	return await(ctx, "a leader", func(ctx context.Context) error {
		leader = (leader + 1) % serverCount
		return checkLeads(ctx, servers[leader])
	})
}

func newEtcdClient(address string) (*clientv3.Client, error) {
	return clientv3.New(clientv3.Config{
		Endpoints: []string{"https://" + address},
		Logger:    zap.NewNop(),
		TLS:       &tls.Config{InsecureSkipVerify: true}, // the server has signed its own certificate
	})
}

func checkLeads(ctx context.Context, address string) error {
	c, err := newEtcdClient(address)
	if err != nil {
		return err
	}
	defer c.Close()

	status, err := c.Status(ctx, "https://"+address)
	if err != nil {
		return err
	}
	if status.Leader != status.Header.MemberId {
		return errors.New("the server is not the leader")
	}
	return nil
}

func dialEtcd(address string) (conn, error) {
	c, err := newEtcdClient(address)
	if err != nil {
		return conn{}, err
	}
	return conn{
		create: func(ctx context.Context, name string) error { return createKey(ctx, c, name) },
		read:   func(ctx context.Context, name string) error { return readKey(ctx, c, name) },
		close:  func() { _ = c.Close() }, // all calls have returned
	}, nil
}

// createKey stores a key that must not exist, as the creation of a VM does.
func createKey(ctx context.Context, c *clientv3.Client, name string) error {
	isNew := clientv3.Compare(clientv3.CreateRevision(name), "=", 0)
	response, err := c.Txn(ctx).If(isNew).Then(clientv3.OpPut(name, text)).Commit()
	if err != nil {
		return err
	}
	if !response.Succeeded {
		return fmt.Errorf("the key %s exists", name)
	}
	return nil
}

func readKey(ctx context.Context, c *clientv3.Client, name string) error {
	response, err := c.Get(ctx, name)
	if err != nil {
		return err
	}
	if response.Count != 1 {
		return fmt.Errorf("the key %s does not exist", name)
	}
	return nil
}
