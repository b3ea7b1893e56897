// Package client is the Go client library for a Blixard cluster.
//
//	token, err := mtls.ParseToken(os.Getenv("BLIXARD_TOKEN"))
//	c := client.DialToken(token)
//	defer c.Close()
//	resp, err := c.API.VM.ListVMs(ctx, &blixardv1.ListVMsRequest{})
//
// The client stays with one server while it answers, and then tries the next one. For changes of VMs, it
// moves to the leader once a probe has reached that (leader.go). Answers tell the client which servers the cluster has now.
// Changes carry a request id, so that a repeated one is executed once. WaitVM waits for a VM, and a Cache is a local copy
// for controllers.
//
// The directories python and typescript have clients for these languages.
package client
