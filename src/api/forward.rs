//! Generates the tonic implementation of a service. Each unary method goes through the dispatcher, which
//! either calls the function of the same name in the service's module or forwards the call to the leader.

macro_rules! service {
    ($service:ident: $trait:path, $client:path {
        $( $method:ident($request:ident) -> $response:ident; )*
    } $($rest:tt)*) => {
        #[tonic::async_trait]
        impl $trait for $service {
            $(
                async fn $method(
                    &self,
                    request: tonic::Request<pb::$request>,
                ) -> Result<tonic::Response<pb::$response>, tonic::Status> {
                    self.dispatcher
                        .dispatch(request, $method, |channel, request| async move {
                            let client = <$client>::new(channel);
                            client.max_decoding_message_size(crate::RESPONSE_BYTES_MAX).$method(request).await
                        })
                        .await
                }
            )*
            $($rest)*
        }
    };
}

pub(super) use service;
