package rpc

// On a stream, a client must distinguish an idle server from a stopped or unreachable one. So a log
// stream begins with an empty message, and repeats it as a heartbeat. During an upload, the sign of
// life is that the server keeps reading.
