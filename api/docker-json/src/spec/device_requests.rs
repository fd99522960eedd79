//! Devices by driver or by name (`--gpus`, `--device vendor.com/gpu=0`), as names in the node's CDI files.

use skep_proto::model::isolation::is_cdi_name;

use crate::RequestError;
use crate::types::host_config::DriverRequest;

/// The kind of the devices that `--gpus` names: NVIDIA's tools describe them so.
const GPU: &str = "nvidia.com/gpu";

///
/// # Errors
/// 400 for a driver or capability without CDI devices, with Docker's message.
pub fn read(requests: &[DriverRequest]) -> Result<Vec<String>, RequestError> {
    let mut names = Vec::new();
    for request in requests {
        let ids = request.device_ids.clone().unwrap_or_default();
        if request.driver == "cdi" {
            if let Some(wrong) = ids.iter().find(|id| !is_cdi_name(id)) {
                return Err(RequestError::bad_request(format!("invalid CDI device name: {wrong}")));
            }
            names.extend(ids);
            continue;
        }
        if !is_gpu(request) {
            let capabilities: Vec<String> =
                request.capabilities.iter().flatten().map(|all| format!("[{}]", all.join(" "))).collect();
            return Err(RequestError::bad_request(format!(
                "could not select device driver \"{}\" with capabilities: [{}]",
                request.driver,
                capabilities.join(" ")
            )));
        }
        match (request.count, ids.is_empty()) {
            (0, false) => names.extend(ids.iter().map(|id| format!("{GPU}={id}"))),
            (_, false) => {
                return Err(RequestError::bad_request("cannot set both Count and DeviceIDs on device request"));
            }
            (-1, true) => names.push(format!("{GPU}=all")),
            (count, true) => names.extend((0..count.clamp(0, 256)).map(|number| format!("{GPU}={number}"))),
        }
    }
    Ok(names)
}

fn is_gpu(request: &DriverRequest) -> bool {
    let has_gpu = |all: &Vec<String>| all.iter().any(|one| one == "gpu" || one == "nvidia");
    ["", "nvidia"].contains(&request.driver.as_str()) && request.capabilities.iter().flatten().any(has_gpu)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gpus(count: i64, ids: &[&str]) -> DriverRequest {
        DriverRequest {
            count,
            device_ids: Some(ids.iter().map(|id| (*id).to_owned()).collect()),
            capabilities: Some(vec![vec!["gpu".into()]]),
            ..DriverRequest::default()
        }
    }

    #[test]
    fn gpus_are_named_by_number_or_id() {
        assert_eq!(read(&[gpus(-1, &[])]).unwrap(), ["nvidia.com/gpu=all"]);
        assert_eq!(read(&[gpus(2, &[])]).unwrap(), ["nvidia.com/gpu=0", "nvidia.com/gpu=1"]);
        assert_eq!(read(&[gpus(0, &["GPU-1"])]).unwrap(), ["nvidia.com/gpu=GPU-1"]);
        assert!(read(&[gpus(1, &["0"])]).is_err());
        let other = DriverRequest { driver: "amd".into(), ..gpus(1, &[]) };
        let text = "could not select device driver \"amd\" with capabilities: [[gpu]]";
        assert_eq!(read(&[other]).unwrap_err().to_string(), text);
    }

    #[test]
    fn cdi_devices_have_complete_names() {
        let of = |id: &str| read(&[DriverRequest { driver: "cdi".into(), ..gpus(0, &[id]) }]);
        assert_eq!(of("vendor.com/net=eth1").unwrap(), ["vendor.com/net=eth1"]);
        assert!(of("eth1").is_err());
    }
}
