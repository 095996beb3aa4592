package main

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"context"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/protobuf/encoding/protojson"
)

// Bytes of distinct requests that a group prepares. Further calls repeat them.
const preparedBytesMax = 16 << 20

// clients are the connections of a group.
type clients struct {
	traffic
	endpoint string
	// The path of the method, and whether its requests form a stream.
	path     string
	isStream bool
	fields   []hpack.HeaderField
	bodies   [][]byte
	// Counts of started calls and of received bytes. They show whether the attack reached the member.
	started, received atomic.Int64
}

// prepare encodes the requests in advance, so that the attack takes little CPU time from the member.
func (g group) prepare(endpoint, token string) *clients {
	c := &clients{traffic: g.traffic, endpoint: endpoint, path: route(g.method), isStream: g.method.IsStreamingClient()}
	if g.transport.isGRPC() {
		c.path = fmt.Sprintf("/%s/%s", g.method.Parent().FullName(), g.method.Name())
	}
	add := func(name, value string) { c.fields = append(c.fields, hpack.HeaderField{Name: name, Value: value}) }
	for i := range g.headers {
		add(fmt.Sprint("x", i), "")
	}
	if g.transport == overGzip {
		add("grpc-encoding", "gzip")
	}
	if token != "" && g.transport == overWebSocket {
		add("sec-websocket-protocol", "Bearer, "+token)
	} else if token != "" {
		add("authorization", token)
	}
	packer, _ := gzip.NewWriterLevel(nil, gzip.BestSpeed)
	for number, room := 0, preparedBytesMax; room > 0 && len(c.bodies) < g.connections*g.calls*g.rounds; {
		var body []byte
		for i := 0; i < g.messages && room > 0; i++ {
			request := g.request.value(number).Message().Interface()
			number++
			var message []byte
			if g.transport.isGRPC() {
				message = encode(request)
			} else {
				message, _ = protojson.MarshalOptions{UseProtoNames: true, UseEnumNumbers: true}.Marshal(request)
			}
			room -= max(len(message), 160)
			switch g.transport {
			case overGzip:
				var packed bytes.Buffer
				packer.Reset(&packed)
				packer.Write(message[5:])
				packer.Close()
				message = framed(packed.Bytes())
				message[0] = 1
			case overWebSocket:
				message = textFrame(message)
			}
			body = append(body, message...)
		}
		c.bodies = append(c.bodies, body)
	}
	return c
}

// textFrame returns a WebSocket frame whose mask is zero.
func textFrame(text []byte) []byte {
	header := []byte{0x81, 0x80 | byte(len(text))}
	if len(text) > 0xffff {
		header = binary.BigEndian.AppendUint64([]byte{0x81, 0xff}, uint64(len(text)))
	} else if len(text) > 125 {
		header = binary.BigEndian.AppendUint16([]byte{0x81, 0xfe}, uint16(len(text)))
	}
	return slices.Concat(header, make([]byte, 4), text)
}

// nextBody returns the bytes to send for a new call, and the length to announce.
func (c *clients) nextBody() ([]byte, int) {
	body := c.bodies[int(c.started.Add(1)-1)%len(c.bodies)]
	if c.conduct == neverFinishes && len(body) > 0 {
		return body[:len(body)-1], len(body)
	}
	return body, len(body)
}

// run attacks until all rounds are done or ctx ends. It ignores errors, because the member may reject any attacker.
func (c *clients) run(ctx context.Context) {
	var running sync.WaitGroup
	for range c.connections {
		running.Go(func() {
			for round := 0; round < c.rounds && ctx.Err() == nil; round++ {
				c.round(ctx)
			}
		})
	}
	running.Wait()
}

// Without a login, only the address distinguishes attackers from the other clients.
var attackerIP = net.IPv4(127, 0, 0, 2)

func (c *clients) round(ctx context.Context) {
	if c.transport == overUDP {
		c.playUDP(ctx)
		return
	}
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: attackerIP}}
	socket, err := dialer.DialContext(ctx, "tcp", c.endpoint)
	if err != nil {
		return
	}
	socket.(*net.TCPConn).SetLinger(0)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { socket.Close() })
	connection, protocol, play := socket, "http/1.1", c.playHTTP1
	if c.transport.isGRPC() {
		protocol, play = "h2", c.playHTTP2
	}
	if c.transport == overTCP {
		play = c.playTCP
	}
	if c.tls {
		connection = tls.Client(socket, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{protocol}})
	}
	play(ctx, connection, bufio.NewReaderSize(meter{connection, c}, 16<<10))
}

// meter counts the received bytes, and delays slow readers.
type meter struct {
	io.Reader
	clients *clients
}

func (m meter) Read(buffer []byte) (int, error) {
	if m.clients.conduct == readsSlowly {
		time.Sleep(20 * time.Millisecond)
	}
	count, err := m.Reader.Read(buffer)
	m.clients.received.Add(int64(count))
	return count, err
}

// Time for which a vanishing client stays. An immediate reset would discard its requests before the member reads them.
const stay = 100 * time.Millisecond

func pause(ctx context.Context, duration time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(duration):
	}
}

// playUDP sends each call as a datagram, and reads no response.
func (c *clients) playUDP(ctx context.Context) {
	dialer := net.Dialer{LocalAddr: &net.UDPAddr{IP: attackerIP}}
	socket, err := dialer.DialContext(ctx, "udp", c.endpoint)
	if err != nil {
		return
	}
	defer socket.Close()
	for range c.calls {
		body, _ := c.nextBody()
		socket.Write(body)
	}
	pause(ctx, stay)
}

// Pause before playTCP replaces a closed connection. A flood of the kernel's queue is a matter for a firewall.
const reconnectPause = time.Second

// playTCP pipelines calls that are already encoded.
func (c *clients) playTCP(ctx context.Context, out io.Writer, in *bufio.Reader) {
	go func() {
		for range c.calls {
			body, _ := c.nextBody()
			if _, err := out.Write(body); err != nil || c.conduct == neverFinishes {
				return
			}
		}
	}()
	switch c.conduct {
	case stalls, grantsNothing:
		<-ctx.Done()
	case reads, readsSlowly, neverFinishes:
		io.Copy(io.Discard, in)
	}
	pause(ctx, reconnectPause)
}

// playHTTP1 pipelines the calls of one connection.
func (c *clients) playHTTP1(ctx context.Context, out io.Writer, in *bufio.Reader) {
	fields := fmt.Appendf(nil, "HTTP/1.1\r\nHost: %s\r\n", c.endpoint)
	// The member rejects more than 100 headers over HTTP/1. The token is the last one.
	for _, field := range c.fields[max(0, len(c.fields)-90):] {
		fields = fmt.Appendf(fields, "%s: %s\r\n", field.Name, field.Value)
	}
	if c.transport == overWebSocket {
		fmt.Fprintf(out, "GET %s %sConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"+
			"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n", c.path, fields)
		if response, err := http.ReadResponse(in, nil); err != nil || response.StatusCode != http.StatusSwitchingProtocols {
			return
		}
	}
	go func() {
		for range c.calls {
			body, length := c.nextBody()
			if c.transport.isPage() {
				body = fmt.Appendf(nil, "GET %s %s\r\n", c.transport, fields)
				if c.conduct == neverFinishes {
					body = body[:len(body)-1]
				}
			} else if c.transport == overJSON {
				fmt.Fprintf(out, "POST %s %sContent-Length: %d\r\n\r\n", c.path, fields, length)
			}
			if _, err := out.Write(body); err != nil || c.conduct == neverFinishes {
				return
			}
		}
	}()
	switch {
	case c.conduct == vanishes || c.conduct == cancels:
		pause(ctx, stay)
	case c.conduct == stalls || c.conduct == grantsNothing:
		<-ctx.Done()
	case c.transport == overWebSocket:
		io.Copy(io.Discard, in)
	default:
		for range c.calls {
			response, err := http.ReadResponse(in, nil)
			if err != nil {
				return
			}
			io.Copy(io.Discard, response.Body)
		}
	}
}

// An openCall is an HTTP/2 stream that has not ended.
type openCall struct {
	id     uint32
	unsent []byte
	// The flow-control window, relative to the initial one.
	window int
}

// playHTTP2 starts all calls of one connection at once. It obeys flow control, so that the member has no protocol
// error to close the connection for.
func (c *clients) playHTTP2(ctx context.Context, connection io.Writer, in *bufio.Reader) {
	out := bufio.NewWriterSize(connection, 32<<10)
	framer := http2.NewFramer(out, in)
	granted := uint32(1<<31 - 1)
	if c.conduct == grantsNothing {
		granted = 0
	}
	out.WriteString(http2.ClientPreface)
	framer.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: granted})
	framer.WriteWindowUpdate(0, 1<<31-1<<16)
	fields := headers(c.endpoint, c.path, c.fields...)
	open := map[uint32]*openCall{}
	var sending []*openCall
	for i := range c.calls {
		call := &openCall{id: uint32(2*i + 1)}
		call.unsent, _ = c.nextBody()
		open[call.id], sending = call, append(sending, call)
		framer.WriteHeaders(http2.HeadersFrameParam{StreamID: call.id, BlockFragment: fields, EndHeaders: true})
	}
	ends := c.conduct != neverFinishes && !c.isStream
	window, initial := 65_535, 65_535
	send := func(call *openCall) (done bool) {
		for len(call.unsent) > 0 {
			size := min(len(call.unsent), 16_384, window, initial+call.window)
			if size <= 0 {
				return false
			}
			framer.WriteData(call.id, ends && size == len(call.unsent), call.unsent[:size])
			call.unsent, call.window, window = call.unsent[size:], call.window-size, window-size
		}
		if c.conduct == cancels {
			framer.WriteRSTStream(call.id, http2.ErrCodeCancel)
		}
		return true
	}
	for len(open) > 0 {
		sending = slices.DeleteFunc(sending, send)
		if out.Flush() != nil {
			return
		}
		if len(sending) == 0 {
			switch c.conduct {
			case stalls:
				<-ctx.Done()
				return
			case vanishes, cancels:
				pause(ctx, stay)
				return
			}
		}
		frame, err := framer.ReadFrame()
		if err != nil {
			return
		}
		call, ended := open[frame.Header().StreamID], false
		switch frame := frame.(type) {
		case *http2.SettingsFrame:
			if size, set := frame.Value(http2.SettingInitialWindowSize); set {
				initial = int(size)
			}
			if !frame.IsAck() {
				framer.WriteSettingsAck()
			}
		case *http2.PingFrame:
			framer.WritePing(true, frame.Data)
		case *http2.WindowUpdateFrame:
			if frame.StreamID == 0 {
				window += int(frame.Increment)
			} else if call != nil {
				call.window += int(frame.Increment)
			}
		case *http2.HeadersFrame:
			ended = frame.StreamEnded()
		case *http2.RSTStreamFrame:
			ended = true
		}
		if ended && call != nil {
			call.unsent = nil
			delete(open, call.id)
		}
	}
}
