package discovery;

import com.google.protobuf.StringValue;
import io.grpc.CallOptions;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.MethodDescriptor;
import io.grpc.StatusRuntimeException;
import io.grpc.protobuf.ProtoUtils;
import io.grpc.stub.ClientCalls;

/** Calls the service for ever, and prints the name of the instance that answered. */
public class Main {
    public static void main(String[] arguments) throws InterruptedException {
        var channel = Grpc.newChannelBuilder("xds:///api", InsecureChannelCredentials.create()).build();
        var empty = StringValue.getDefaultInstance();
        var method = MethodDescriptor.newBuilder(ProtoUtils.marshaller(empty), ProtoUtils.marshaller(empty))
                .setType(MethodDescriptor.MethodType.UNARY).setFullMethodName("test.Api/Name").build();
        for (; ; Thread.sleep(5)) {
            try {
                System.out.println(ClientCalls.blockingUnaryCall(channel, method, CallOptions.DEFAULT, empty).getValue());
            } catch (StatusRuntimeException error) {
                System.out.println("error " + error.getStatus().getCode());
            }
        }
    }
}
