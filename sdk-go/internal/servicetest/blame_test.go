package servicetest

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/protobuf/types/known/wrapperspb"

	folkmoot "github.com/folkmoot/folkmoot/sdk-go"
	"github.com/folkmoot/folkmoot/sdk-go/grpcresolver"
	"github.com/folkmoot/folkmoot/sdk-go/httptransport"
	"github.com/folkmoot/folkmoot/sdk-go/registry"
)

// callsToExclude is enough for one exclusion.
const callsToExclude = 6

// exclusionLog is the log of a client whose service has two instances.
type exclusionLog struct {
	mutex sync.Mutex
	text  bytes.Buffer
}

func (l *exclusionLog) Write(line []byte) (int, error) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	return l.text.Write(line)
}

// take returns the number of exclusions since its last call.
func (l *exclusionLog) take() int {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	defer l.text.Reset()
	return strings.Count(l.text.String(), `"instance excluded from the balancing" service=greeter`)
}

func (f *fixture) logExclusions(addr string) *exclusionLog {
	f.register("a", addr)
	// An exclusion needs another instance that has not failed. This one gets no calls until then.
	f.register("b", addr, registry.WithHealth(registry.Degraded))

	log := new(exclusionLog)
	logger := slog.New(slog.NewTextHandler(log, nil))
	client, err := folkmoot.Connect(f.ctx, folkmoot.WithEndpoints(f.store.Endpoint()), folkmoot.WithLogger(logger))
	f.ok(err)
	f.Cleanup(func() { client.Close() })
	f.services = registry.New(client, namespace)
	return log
}

// misbehave responds as the path of the request demands.
func misbehave(w http.ResponseWriter, r *http.Request) {
	io.Copy(io.Discard, r.Body)
	switch r.URL.Path {
	case "/abort":
		panic(http.ErrAbortHandler)
	case "/500":
		w.WriteHeader(http.StatusInternalServerError)
	case "/cut":
		w.Header().Set("Content-Length", "100")
		io.WriteString(w, "x")
	case "/open":
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	case "/upgrade":
		conn, _, _ := w.(http.Hijacker).Hijack()
		defer conn.Close()
		io.WriteString(conn, "HTTP/1.1 101 Switching\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n")
		io.CopyN(conn, conn, 1)
	}
}

func TestLB6_HTTPCountsOnlyTheFaultsOfTheInstance(t *testing.T) {
	cases := map[string]struct {
		change     func(*http.Request)
		end        func(*http.Response, context.CancelFunc)
		exclusions int
	}{
		"abort":       {exclusions: 1},
		"500":         {exclusions: 1},
		"cut":         {exclusions: 1},
		"header":      {change: func(r *http.Request) { r.Header.Set("X", "a\nb") }},
		"connection":  {change: func(r *http.Request) { r.Header.Set("Connection", "other") }},
		"trailer":     {change: func(r *http.Request) { r.Trailer = http.Header{"Content-Length": nil} }},
		"method":      {change: func(r *http.Request) { r.Method = "a b" }},
		"scheme":      {change: func(r *http.Request) { r.URL.Scheme = "ftp" }},
		"short":       {change: func(r *http.Request) { r.ContentLength++ }},
		"long":        {change: func(r *http.Request) { r.ContentLength-- }},
		"absent":      {change: func(r *http.Request) { r.Body = nil }},
		"broken":      {change: func(r *http.Request) { r.Body = io.NopCloser(iotest.ErrReader(io.ErrUnexpectedEOF)) }},
		"open?close":  {end: func(r *http.Response, _ context.CancelFunc) { r.Body.Close() }},
		"open?cancel": {end: func(_ *http.Response, cancel context.CancelFunc) { cancel() }},
	}

	t.Parallel()
	for _, isHTTP2 := range []bool{false, true} {
		f := newSerialFixture(t)
		protocols := new(http.Protocols)
		protocols.SetHTTP1(!isHTTP2)
		protocols.SetUnencryptedHTTP2(isHTTP2)
		server := httptest.NewUnstartedServer(http.HandlerFunc(misbehave))
		server.Config.Protocols = protocols
		server.Start()
		f.Cleanup(server.Close)
		log := f.logExclusions(server.Listener.Addr().String())

		for path, c := range cases {
			client := f.httpClient(registry.RoundRobin, httptransport.WithBase(&http.Transport{Protocols: protocols}))
			for range callsToExclude {
				ctx, cancel := context.WithCancel(f.ctx)
				request, err := http.NewRequestWithContext(ctx, "POST", "http://greeter/"+path, strings.NewReader("hello"))
				f.ok(err)
				if c.change != nil {
					c.change(request)
				}
				response, err := client.Do(request)
				if c.end != nil {
					f.ok(err)
					c.end(response, cancel)
				}
				bodyOf(response, err)
				cancel()
			}
			if got := log.take(); got != c.exclusions {
				t.Errorf("%s in %v: got %d exclusions, want %d", path, protocols, got, c.exclusions)
			}
		}
	}
}

func TestAnUpgradedConnectionIsWritable(t *testing.T) {
	f := newFixture(t)
	f.register("a", f.listenHTTP(misbehave))
	response, err := f.httpClient(registry.P2C).Get("http://greeter/upgrade")
	f.ok(err)
	_, err = response.Body.(io.Writer).Write([]byte("x"))
	echo, err := bodyOf(response, err)
	f.ok(err)
	f.equal(echo, "x")
}

// slowBody yields one byte after each pause, until its context ends.
type slowBody struct {
	ctx   context.Context
	pause time.Duration
}

func (b slowBody) Read([]byte) (int, error) {
	select {
	case <-time.After(b.pause):
		return 1, b.ctx.Err()
	case <-b.ctx.Done():
		return 0, b.ctx.Err()
	}
}

// slowExchange is a base transport with a pause for each step.
type slowExchange struct {
	upload, headers, reader, download time.Duration
	length                            int64
	contentType                       string
}

func (s slowExchange) RoundTrip(request *http.Request) (*http.Response, error) {
	request.Body.Read(make([]byte, 1))
	if _, err := (slowBody{request.Context(), s.headers}).Read(nil); err != nil {
		return nil, err
	}
	return &http.Response{
		StatusCode:    http.StatusOK,
		Header:        http.Header{"Content-Type": {s.contentType}},
		ContentLength: s.length,
		Body:          io.NopCloser(slowBody{request.Context(), s.download}),
	}, nil
}

func TestLB6_ATimeoutCountsOnlyIfTheInstanceHasUsedTheTime(t *testing.T) {
	const unknown = -1
	f := newFixture(t)
	log := f.logExclusions(refusingAddress)

	for pauses, exclusions := range map[slowExchange]int{
		{headers: time.Hour}:                                                     1,
		{download: time.Hour, length: unknown}:                                   1,
		{download: time.Second, length: 1000}:                                    1,
		{download: time.Second, length: unknown}:                                 0,
		{download: time.Hour, length: unknown, contentType: "text/event-stream"}: 0,
		{upload: time.Hour}:                                                      0,
		{reader: time.Hour, length: 1000}:                                        0,
	} {
		client := f.httpClient(registry.RoundRobin, httptransport.WithBase(pauses))
		callSlowly(t, client, pauses.upload, pauses.reader)
		if got := log.take(); min(got, 1) != exclusions {
			t.Errorf("%+v: got %d exclusions, want %d", pauses, got, exclusions)
		}
	}
}

// brokenExchange is a base transport whose response is a stream. After its parts, it is silent and then cut.
type brokenExchange struct {
	upload, headers, reader, silence time.Duration
	parts                            int64
}

func (b brokenExchange) RoundTrip(request *http.Request) (*http.Response, error) {
	request.Body.Read(make([]byte, 1))
	time.Sleep(b.headers)
	body := io.MultiReader(
		io.LimitReader(slowBody{request.Context(), time.Second}, b.parts),
		io.LimitReader(slowBody{request.Context(), b.silence}, 1),
		iotest.ErrReader(io.ErrUnexpectedEOF))
	return &http.Response{StatusCode: http.StatusOK, ContentLength: -1, Body: io.NopCloser(body)}, nil
}

func TestLB6_ACutOrALateStallBelongsToTheSlowerSide(t *testing.T) {
	const long = 40 * time.Second
	f := newFixture(t)
	log := f.logExclusions(refusingAddress)

	for pauses, exclusions := range map[brokenExchange]int{
		{parts: 50, silence: time.Hour}:               1,
		{headers: long, parts: 1, silence: time.Hour}: 1,
		{reader: time.Second, parts: 5}:               1,
		{reader: time.Millisecond}:                    1,
		{reader: long, parts: 5}:                      0,
		{upload: long}:                                0,
	} {
		callSlowly(t, f.httpClient(registry.RoundRobin, httptransport.WithBase(pauses)), pauses.upload, pauses.reader)
		f.equal(fmt.Sprint(pauses, min(log.take(), 1)), fmt.Sprint(pauses, exclusions))
	}
}

// callSlowly makes enough calls for an exclusion, each with a timeout of one simulated minute.
func callSlowly(t *testing.T, client *http.Client, uploadPause, readerPause time.Duration) {
	synctest.Test(t, func(t *testing.T) {
		for range callsToExclude {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			request, _ := http.NewRequestWithContext(ctx, "POST", "http://greeter", slowBody{t.Context(), uploadPause})
			response, err := client.Do(request)
			time.Sleep(readerPause)
			bodyOf(response, err)
			cancel()
		}
	})
}

func TestLB6_GRPCCountsOnlyTheFaultsOfTheInstance(t *testing.T) {
	const notUTF8 = "\xff"
	f := newFixture(t)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	f.ok(err)
	server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		var order wrapperspb.StringValue
		stream.RecvMsg(&order)
		stream.SendHeader(nil)
		switch order.Value {
		case "time out":
			return context.DeadlineExceeded
		case "cut":
			return io.ErrUnexpectedEOF
		}
		return stream.SendMsg(wrapperspb.String(notUTF8))
	}))
	go server.Serve(listener)
	defer server.Stop()
	log := f.logExclusions(listener.Addr().String())

	const unary = grpc_health_v1.Health_Check_FullMethodName
	const stream = grpc_health_v1.Health_Watch_FullMethodName
	for call, exclusions := range map[struct{ method, order string }]int{
		{unary, notUTF8}:        0,
		{unary, "bad response"}: 1,
		{unary, "time out"}:     1,
		{stream, "time out"}:    0,
		{stream, "cut"}:         1,
	} {
		conn, err := grpc.NewClient("folkmoot:///greeter",
			grpc.WithResolvers(grpcresolver.New(f.services)), grpc.WithTransportCredentials(insecure.NewCredentials()))
		f.ok(err)
		for range callsToExclude {
			conn.Invoke(f.ctx, call.method, wrapperspb.String(call.order), new(wrapperspb.StringValue))
		}
		conn.Close()
		f.equal(fmt.Sprint(call, log.take()), fmt.Sprint(call, exclusions))
	}
}
